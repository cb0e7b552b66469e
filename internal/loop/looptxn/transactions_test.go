package looptxn_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/loop/looptxn"
	"github.com/ktxn/ktxn/internal/loop/sources"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// An application's session would wait 2 s for a successor.
func TestBeginDoesNotWaitAfterAnEarlyAbort(t *testing.T) {
	for name, forLoop := range map[string]bool{"loop": true, "sink": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx := t.Context()
				cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "out"))
				nc, err := cluster.NewClient()
				require.NoError(t, err)
				defer nc.Close()
				ids := &sources.IDs{Names: []string{"id"}}
				txns := looptxn.New(looptxn.Config{Client: nc, ForLoop: forLoop, IDs: func() (*sources.IDs, error) { return ids, nil }})
				defer txns.Close(ctx)

				require.NoError(t, txns.Begin(ctx))
				p, err := producer.For(txns.Session())
				require.NoError(t, err)
				require.NoError(t, p.ProduceSync(ctx, &kgo.Record{Topic: "out"}).FirstErr())
				startTakeover(t, cluster, "id")
				require.True(t, txnsession.IsAbortable(txns.Session().Commit(ctx)))
				require.NoError(t, txns.Abort(ctx))

				began := time.Now()
				require.NoError(t, txns.Begin(ctx))
				require.Less(t, time.Since(began), time.Second)
			})
		})
	}
}

// The loop repeats the work, so the rest of a fenced transaction's output is not lost.
func TestOutputOfFencedTransactionIsNotLoggedAsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, log := t.Context(), new(testkit.Log)
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(1, "out"))
		nc, err := cluster.NewClient(kgo.WithLogger(log))
		require.NoError(t, err)
		defer nc.Close()
		ids := &sources.IDs{Names: []string{"id"}}
		txns := looptxn.New(looptxn.Config{Client: nc, ForLoop: true, IDs: func() (*sources.IDs, error) { return ids, nil }})
		defer txns.Close(ctx)
		require.NoError(t, txns.Begin(ctx))

		successor, err := txnsession.New(nc, "id")
		require.NoError(t, err)
		defer successor.Close(ctx)
		require.NoError(t, successor.Initialize(ctx))
		for range 2 {
			txns.Produce(ctx, &kgo.Record{Topic: "out"}, nil)
			require.True(t, txnsession.IsFenced(txns.Flush(ctx)))
		}
		require.Empty(t, log.Lines("dropped"))
	})
}

// startTakeover sends a successor's first InitProducerId, which only aborts the open transaction.
func startTakeover(t *testing.T, cluster *txntest.Cluster, id string) {
	t.Helper()
	cl, err := kgo.NewClient(cluster.Opts()...)
	require.NoError(t, err)
	defer cl.Close()
	req := kmsg.NewPtrInitProducerIDRequest()
	req.TransactionalID, req.TransactionTimeoutMillis = &id, 30_000
	resp, err := req.RequestWith(t.Context(), cl)
	require.NoError(t, err)
	require.Equal(t, kerr.ConcurrentTransactions.Code, resp.ErrorCode)
}
