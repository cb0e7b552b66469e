package txnloop_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

var shareGroups = []setup{withClaims, withKIP1289}

// onAcquired calls fn with each range of records that the process locks. fn may modify the range.
func (p *process) onAcquired(fn func(*kmsg.ShareFetchResponseTopicPartitionAcquiredRecord)) {
	p.rewriteResponses(kmsg.ShareFetch, func(_ kmsg.Request, resp kmsg.Response) {
		for _, topic := range resp.(*kmsg.ShareFetchResponse).Topics {
			for _, partition := range topic.Partitions {
				for i := range partition.AcquiredRecords {
					fn(&partition.AcquiredRecords[i])
				}
			}
		}
	})
}

// highestDelivery follows the highest delivery count that the process gets.
func (p *process) highestDelivery() *atomic.Int32 {
	var highest atomic.Int32
	p.onAcquired(func(r *kmsg.ShareFetchResponseTopicPartitionAcquiredRecord) {
		highest.Store(max(highest.Load(), int32(r.DeliveryCount))) // one fetch is in flight at a time
	})
	return &highest
}

// A serial call has had the released records, but Each has not reached them.
func TestLongPauseReleasesRecordsThatHaveNotRun(t *testing.T) {
	serialAndConcurrent(t, shareGroups, 1, func(k *kit, concurrency txnloop.Opt) {
		p := k.runWarm(k.taking(1500*time.Millisecond), concurrency)
		k.produce(40)
		k.eventually("a call is running", func() bool { return p.Status().Running > 0 })
		p.Pause()
		other := k.run(k.mirror)
		finished := func() int { return int(p.Stats().Records + other.Stats().Records) }
		k.pass(1990 * time.Millisecond)
		require.Positive(k, other.Stats().Records)
		require.Less(k, finished(), k.sent, "the pause is still short")
		k.pass(900 * time.Millisecond)
		require.Equal(k, k.sent, finished())
		k.finished()
		require.Empty(k, p.failures)
	})
}

// The fetch that is in flight at the Pause locks records that the scheduler never gets.
func TestLongPauseReleasesPrefetchedRecords(t *testing.T) {
	for _, arrival := range []time.Duration{time.Second, 3 * time.Second} {
		t.Run(fmt.Sprint("after ", arrival), func(t *testing.T) {
			on(t, shareGroups, 1, func(k *kit) {
				opts := []shareconsumer.Opt{shareconsumer.MaxWait(5 * time.Second)}
				if k.claims {
					opts = append(opts, shareconsumer.ClaimLog(k.claimLog()))
				}
				p := k.process()
				highest := p.highestDelivery()
				p.run(txnloop.ShareGroup(k.group, []string{k.in}, opts...), k.mirror)
				for range 2 { // each pause releases
					k.pass(10 * time.Second)
					highest.Store(0)
					require.NoError(k, p.net.WaitRequests(k.Context(), int16(kmsg.ShareFetch), p.net.Requests(int16(kmsg.ShareFetch))+1))
					p.Pause()
					k.pass(arrival)
					k.produce(1)
					k.pass(1100 * time.Millisecond)
					require.EqualValues(k, 1, highest.Load(), "the paused member has locked the record")
					other := k.run(k.mirror)
					k.pass(1500 * time.Millisecond)
					require.EqualValues(k, 1, other.Stats().Records)
					require.NoError(k, other.stop())
					p.Resume()
				}
				k.pass(10 * time.Second)
				highest.Store(0)
				k.produce(1)
				k.finished()
				require.EqualValues(k, 1, highest.Load(), "nothing is released after the Resume")
			})
		})
	}
}

// A broker that restarts forgets delivery counts, so even a first delivery may have to wait for a claim.
func TestLongPauseReleasesRecordOnceItsClaimIsAborted(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		ctx, dead := k.Context(), k.process()
		k.produce(1)
		c, err := shareconsumer.New(dead.nc, k.group, shareconsumer.Topics(k.in), shareconsumer.ClaimLog(k.claimLog()))
		require.NoError(k, err)
		defer c.Close(ctx)
		b, err := c.Poll(ctx, 1)
		require.NoError(k, err)
		s, err := txnsession.New(dead.nc, "dead", txnsession.TransactionTimeout(20*time.Second))
		require.NoError(k, err)
		defer s.Close(ctx)
		require.NoError(k, s.Initialize(ctx))
		require.NoError(k, s.Begin(ctx))
		require.NoError(k, c.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(b.Records...)...))
		cut := dead.inject(kmsg.EndTxn, faultnet.CutBefore, faultnet.Forever, 0)
		committing, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		require.Error(k, s.Commit(committing))
		require.Positive(k, cut.Hits())
		dead.net.DownAll()

		var isLocked atomic.Bool
		p := k.process()
		p.onAcquired(func(r *kmsg.ShareFetchResponseTopicPartitionAcquiredRecord) {
			r.DeliveryCount = 1
			isLocked.Store(true)
		})
		p.run(k.source(), k.mirror)
		k.eventually("the record is locked", isLocked.Load)
		p.Pause()
		other := k.run(k.mirror)
		k.pass(5 * time.Second)
		require.Zero(k, other.Stats().Records, "the claim is open")
		other.awaitRecords(1)
	})
}

func TestLongPauseKeepsRecordsOfAnAbortedTransaction(t *testing.T) {
	on(t, shareGroups, 1, func(k *kit) {
		k.produce(1)
		var hasPaused atomic.Bool
		p := k.process()
		rejected := p.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.TransactionAbortable.Code)
		p.run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if !hasPaused.Swap(true) {
				p.Pause()
			}
			return k.mirror(ctx, tx, recs)
		})
		k.eventually("the commit fails", func() bool { return rejected.Hits() > 0 })
		other := k.run(k.mirror)
		k.pass(10 * time.Second)
		p.Resume()
		k.finished()
		require.Zero(k, other.Stats().Records)
	})
}

// The only member gets its released records back, and has them at the next pauses.
func TestTwentyPausesCostARecordAtMostOneDelivery(t *testing.T) {
	const short, long = 1900 * time.Millisecond, 2500 * time.Millisecond
	for name, tc := range map[string]struct {
		pauses     []time.Duration
		limit      string
		deliveries int
	}{
		"short":            {[]time.Duration{short}, "5", 1},
		"long":             {[]time.Duration{long}, "5", 2},
		"both, limit of 2": {[]time.Duration{short, long}, "2", 2},
	} {
		t.Run(name, func(t *testing.T) {
			serialAndConcurrent(t, shareGroups, 1, func(k *kit, concurrency txnloop.Opt) {
				k.config(map[string]string{"share.delivery.count.limit": tc.limit})
				k.produce(40)
				opts := []txnloop.Opt{concurrency, txnloop.DeadLetters(k.letters)}
				p := k.process()
				highest := p.highestDelivery()
				p.run(k.source(), oneByOne(k.taking(1100*time.Millisecond)), opts...)
				k.eventually("a call is running", func() bool { return p.Status().Running > 0 })
				for i := range 20 {
					p.Pause()
					k.pass(tc.pauses[i%len(tc.pauses)])
					p.Resume()
					k.pass(100 * time.Millisecond)
				}
				k.finished()
				require.EqualValues(k, tc.deliveries, highest.Load())
				require.Empty(k, p.failures)
			})
		})
	}
}
