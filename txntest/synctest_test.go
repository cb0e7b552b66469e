package txntest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The cluster's time is the bubble's.
func TestTransactionsInABubble(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, err := txntest.Start(txntest.InMemory(), txntest.SeedTopics(1, "t"), txntest.KIP1309())
		require.NoError(t, err)
		defer c.Close()
		nc, err := c.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		s, err := txnsession.New(nc, "id", txnsession.TransactionSessionTimeout(5*time.Second), txnsession.TransactionTimeout(10*time.Minute))
		require.NoError(t, err)
		require.NoError(t, s.Initialize(t.Context()))
		require.NoError(t, s.Begin(t.Context()))
		require.NoError(t, s.AddPartitions(t.Context(), map[string][]int32{"t": {0}}))
		begin := time.Now()
		time.Sleep(time.Minute) // the bubble's clock: heartbeats are sent
		require.Equal(t, txnsession.StateInTransaction, s.State())
		require.Greater(t, c.Requests(wire.TxnHeartbeatKey), 10)
		require.Equal(t, time.Minute, time.Since(begin))
		require.NoError(t, s.Abort(t.Context()))
		require.NoError(t, s.Close(t.Context()))

		cl, err := kgo.NewClient(append(c.Opts(), kgo.TransactionalID("other"), kgo.TransactionTimeout(30*time.Second), kgo.DefaultProduceTopic("t"))...)
		require.NoError(t, err)
		defer cl.Close()
		require.NoError(t, cl.BeginTransaction())
		require.NoError(t, cl.ProduceSync(t.Context(), kgo.StringRecord("late")).FirstErr())
		time.Sleep(31 * time.Second) // the bubble's clock
		require.Error(t, cl.EndTransaction(t.Context(), kgo.TryCommit))
	})
}

// Close does not wait for the fetch, even if the next request has already arrived.
func TestCloseWhileAFetchWaits(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, err := txntest.Start(txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))
		require.NoError(t, err)
		defer c.Close()
		dup := c.Inject(txntest.Fault{Key: int16(kmsg.Fetch), Node: txntest.AnyNode, Times: -1, Action: txntest.Duplicate})
		cl, err := kgo.NewClient(append(c.Opts(), kgo.ConsumeTopics("t"), kgo.FetchMaxWait(time.Minute))...)
		require.NoError(t, err)
		defer cl.Close()
		time.Sleep(time.Second) // the bubble's clock
		require.Positive(t, dup.Hits())
		start := time.Now()
		c.Close()
		require.Zero(t, time.Since(start))
	})
}

func TestShareGroupInABubble(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, err := txntest.Start(txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "t"), txntest.KIP1289(txntest.LocksHeld))
		require.NoError(t, err)
		defer c.Close()
		groupConfigs(t, c.Opts(), "g", map[string]string{"share.auto.offset.reset": "earliest", "share.record.lock.duration.ms": "20000"})
		a, b := shareOn(t, c.Opts(), 0, "g", "t"), shareOn(t, c.Opts(), 0, "g", "t")
		defer a.cl.Close()
		defer b.cl.Close()
		produceTo(t, c.Opts(), "t", 0, "x")
		require.Equal(t, []got{{0, 0, 0, 1}}, a.fetch())
		start := time.Now()
		require.Empty(t, b.fetch(func(req *kmsg.ShareFetchRequest) { req.MaxWaitMillis = 10_000 }))
		require.Equal(t, 10*time.Second, time.Since(start))
		require.Equal(t, []got{{0, 0, 0, 2}}, b.fetch(func(req *kmsg.ShareFetchRequest) { req.MaxWaitMillis = 15_000 }))
		require.Equal(t, 20*time.Second, time.Since(start))
	})
}
