package transport_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/txntest"
)

func TestThrottledFetchIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))
		cl, err := kgo.NewClient(append(slices.Clip(cluster.Opts()), kgo.ProducerBatchCompression(kgo.NoCompression()))...)
		require.NoError(t, err)
		defer cl.Close()
		const records = 30
		for range records {
			require.NoError(t, cl.ProduceSync(t.Context(), &kgo.Record{Topic: "t", Value: make([]byte, 1000)}).FirstErr())
		}
		c, err := transport.New(transport.Options{CoordinatorLanes: 1, ProduceLanes: 1, Kgo: cluster.Opts()})
		require.NoError(t, err)
		defer c.Close()

		cluster.SetFetchQuota("kgo", 1000)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		fetches := 0
		for from := (transport.Position{Topic: "t"}); from.Offset < records; fetches++ {
			fp, next, err := c.Fetch(ctx, 0, from, 0)
			require.NoError(t, err)
			require.Equal(t, from.Offset, fp.Records[0].Offset)
			from.Offset = next
		}
		require.Greater(t, cluster.Requests(int16(kmsg.Fetch)), fetches, "some were throttled")

		cluster.SetFetchQuota("kgo", 1)
		ctx, cancel = context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_, _, err = c.Fetch(ctx, 0, transport.Position{Topic: "t"}, 0)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "over its fetch quota")
	})
}
