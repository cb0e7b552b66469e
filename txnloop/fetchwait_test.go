package txnloop_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

const longFetchWait = 30 * time.Second

func TestFetchThatWaitsForMinBytesIsHealthy(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		p := k.process().run(k.consumerGroup(kgo.FetchMaxWait(longFetchWait), kgo.FetchMinBytes(1<<20)), k.mirror)
		p.awaitPartitions(1)
		k.pass(2*longFetchWait + time.Second)
		k.produce(1)
		k.pass(reportLimit)
		require.Zero(k, p.Stats().Records, "the broker holds the fetch")
		k.finished()
		require.Empty(k, p.failures)
	})
}

func TestNewPartitionThatWaitsForTheFetchInFlightIsHealthy(t *testing.T) {
	for name, minBytes := range map[string]int32{"once": 1, "and then for FetchMinBytes": 1 << 20} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				p := k.process().run(k.consumerGroup(kgo.FetchMaxWait(2*longFetchWait), kgo.FetchMinBytes(minBytes)), k.mirror)
				p.awaitPartitions(1)
				_, err := k.admin.CreatePartitions(k.Context(), 1, k.in)
				require.NoError(k, err)
				require.NoError(k, k.kgo().ProduceSync(k.Context(), &kgo.Record{Topic: k.in, Partition: 1}).FirstErr())
				p.awaitPartitions(2)
				k.pass(reportLimit)
				require.Zero(k, p.Stats().Records, "the fetch in flight is for the first partition")
				k.pass(4 * longFetchWait)
				require.EqualValues(k, 1, p.Stats().Records)
				require.Empty(k, p.failures)
			})
		})
	}
}

func TestStuckFetchIsReportedAfterALongFetchMaxWait(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		p := k.process()
		held := p.inject(kmsg.Fetch, faultnet.DelayRequest, faultnet.Forever, 0)
		p.run(k.consumerGroup(kgo.FetchMaxWait(longFetchWait)), k.mirror)
		require.NoError(k, held.WaitHits(k.Context(), 1))
		k.pass(longFetchWait)
		require.ErrorContains(k, p.requireReported().Err, "fetches return nothing")
	})
}

// A request that leaves out the backlog has only the quiet partition, so the broker would hold it.
func TestFastBacklogDoesNotWaitForAFetchOfAQuietPartition(t *testing.T) {
	for name, c := range map[string]struct {
		fetchTime   time.Duration
		outputBytes int
	}{
		"input fills the buffer":                 {fetchTime: time.Microsecond},
		"output fills the buffer during a fetch": {fetchTime: 5 * time.Millisecond, outputBytes: 1500},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 2, func(k *kit) {
				for range 100 {
					k.upload(0, 20, strconv.Itoa)
				}
				p := k.process()
				for key, delay := range map[kmsg.Key]time.Duration{kmsg.Fetch: c.fetchTime, kmsg.EndTxn: 20 * time.Millisecond} {
					p.net.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Action: faultnet.Delay, Times: faultnet.Forever, Delay: delay})
				}
				handle := txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, _ *kgo.Record) error {
					k.pass(time.Millisecond)
					tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: make([]byte, c.outputBytes)}, nil)
					return nil
				})
				p.run(k.consumerGroup(kgo.FetchMaxWait(longFetchWait)), handle, txnloop.Concurrency(16), txnloop.MaxBufferedBytes(64<<10))
				k.eventually("the first commit", func() bool { return p.Stats().Records > 0 })
				k.pass(longFetchWait / 2)
				require.EqualValues(k, k.sent, p.Stats().Records)
			})
		})
	}
}
