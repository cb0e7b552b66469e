package txnloop_test

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

// The buffer holds about 25 records. Partition 0 fills it before partition 1 has any, so it is
// trimmed, and continues after it recovers.
func TestBlockedPartitionStarvesNoOther(t *testing.T) {
	for _, concurrency := range []int{1, 8} {
		t.Run(fmt.Sprint("concurrency ", concurrency), func(t *testing.T) {
			on(t, embeddedGroups, 2, func(k *kit) {
				produceTo := func(partition int) {
					var recs []*kgo.Record
					for n := partition; n < 400; n += 2 {
						recs = append(recs, &kgo.Record{Topic: k.in, Partition: int32(partition), Key: []byte("k"), Value: fmt.Append(nil, n)})
					}
					require.NoError(k, k.raw.ProduceSync(k.Context(), recs...).FirstErr())
					k.sent += len(recs)
				}
				produceTo(0)
				var log callLog
				var recovered atomic.Bool
				p := k.run(log.wrap(retriable(k.failing(func(n int) bool { return n == 0 && !recovered.Load() }))),
					txnloop.MaxBufferedBytes(8000), txnloop.Concurrency(concurrency))
				k.pass(10 * time.Second)
				produceTo(1)
				p.awaitRecords(200)
				require.Zero(k, k.committed(0))
				recovered.Store(true)
				k.finished()
				require.Len(k, log.succeeded(), 400)
				require.Empty(k, p.failed("reset offset"))
			})
		})
	}
}

// Deleting the partition's records shows which of them the loop still has: those of a full buffer, and the rest of
// their responses.
func TestBlockedPartitionIsNotFetched(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		const perResponse = 5
		for range 200 / perResponse {
			k.produce(perResponse)
		}
		var log callLog
		var recovered atomic.Bool
		p := k.process().run(k.consumerGroup(kgo.FetchMaxPartitionBytes(1)),
			log.wrap(retriable(k.failing(func(int) bool { return !recovered.Load() }))), txnloop.MaxBufferedBytes(8000))
		k.pass(10 * time.Second)
		const limit = 8000 / 350
		require.LessOrEqual(k, slices.Max(log.all())+1, limit+2, "the buffer stops at the limit")
		k.deleteRecordsBefore(200)
		recovered.Store(true)
		gap := p.awaitFailure("reset offset")
		kept := len(log.succeeded())
		require.Positive(k, kept)
		require.LessOrEqual(k, kept, limit+2*perResponse)
		require.ErrorContains(k, gap.Err, fmt.Sprintf("offsets %d to 199", kept))
	})
}

func TestRecordsLargerThanTheBufferAreProcessed(t *testing.T) {
	for _, concurrency := range []int{1, 8} {
		t.Run(fmt.Sprint("concurrency ", concurrency), func(t *testing.T) {
			on(t, embedded, 2, func(k *kit) {
				k.keys = 3
				k.produce(20)
				k.run(k.failing(oneOf(4)), txnloop.MaxBufferedBytes(1), txnloop.Concurrency(concurrency), txnloop.DeadLetters(k.letters), txnloop.RetryFor(time.Second))
				k.finished(4)
			})
		})
	}
}

func TestCatchUpAfterAnOutageUsesFullBatches(t *testing.T) {
	on(t, []setup{cooperative, withClaims}, 4, func(k *kit) {
		k.produce(3000)
		var log callLog
		var recovered atomic.Bool
		p := k.run(log.wrap(k.failing(func(int) bool { return !recovered.Load() })), txnloop.MaxRecords(100), txnloop.RetryFor(20*time.Second))
		k.pass(time.Minute)
		failed := log.count()
		recovered.Store(true)
		k.finished()
		// The batches that were bisected take a few calls each.
		require.Less(k, log.count()-failed, 3000/100+70)
		require.Less(k, p.Stats().Transactions, int64(3000/100+70))
	})
}

// Three partitions have a backlog of slow records, and the fourth gets 750 ms of work.
// docs/reference/txnloop-concurrency.md advises raising MaxBufferedBytes for bursts.
func TestLargerBufferLetsABurstPassTheBacklogs(t *testing.T) {
	followedAndIgnored(t, cooperative, 4, func(k *kit, isFollowed bool) {
		limit := txnloop.MaxBufferedBytes(200 << 10)
		if isFollowed {
			limit = txnloop.MaxBufferedBytes(16 << 20)
		}
		for partition := range int32(3) {
			k.upload(partition, 600, nil)
		}
		k.run(txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			if r.Partition < 3 {
				k.pass(200 * time.Millisecond)
			}
			k.pass(time.Millisecond / 2)
			return nil
		}), limit).awaitPartitions(4)
		k.pass(10 * time.Second)
		k.upload(3, 1500, nil)
		k.pass(3 * time.Second)
		require.Equal(k, isFollowed, k.committed(3) == 1500, "committed: %d", k.committed(3))
	})
}
