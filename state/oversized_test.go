package state_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txntest"
)

// kgo repeats a fetch whose response is too large forever. Sync reads the batch with the netclient, whose limit is
// higher, and only a new consumer begins after it.
func TestViewFollowsAgainAfterAnOversizedFetch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 16 << 10
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))
		writer, err := kgo.NewClient(append(cluster.Opts(), kgo.ProducerBatchCompression(kgo.NoCompression()))...)
		require.NoError(t, err)
		defer writer.Close()
		var log testkit.Log
		nc, err := cluster.NewClient(kgo.WithLogger(&log))
		require.NoError(t, err)
		defer nc.Close()
		v, err := state.NewView(nc, "t", state.Bytes(), kgo.FetchMaxBytes(limit), kgo.BrokerMaxReadBytes(limit))
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		result := make(chan error, 1)
		go func() { result <- v.Run(ctx) }()
		require.NoError(t, v.Sync(ctx))
		write := func(key string, size int) {
			require.NoError(t, writer.ProduceSync(ctx, &kgo.Record{Topic: "t", Key: []byte(key), Value: make([]byte, size)}).FirstErr())
		}

		write("large", 2*limit)
		bubble.Pass(time.Minute)
		require.NoError(t, v.Sync(ctx))
		require.Contains(t, warningsIn(&log), "BrokerMaxReadBytes")
		for i, key := range []string{"a", "b", "c"} {
			write(key, 1)
			bubble.Pass(time.Second)
			require.Equal(t, i+2, v.Status().Keys)
		}
		cancel()
		require.NoError(t, <-result)
	})
}
