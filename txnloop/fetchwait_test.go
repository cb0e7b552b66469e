package txnloop_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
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
