package doctest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestShareService(t *testing.T) {
	cluster := txntest.NewCluster(t, txntest.SeedTopics(1, "orders", "bills", "bad-orders"))
	nc, err := cluster.NewClient()
	require.NoError(t, err)
	defer nc.Close()
	input, err := kgo.NewClient(cluster.Opts()...)
	require.NoError(t, err)
	defer input.Close()
	require.NoError(t, input.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr())

	ctx, stop := context.WithTimeout(t.Context(), 30*time.Second)
	defer stop()
	require.NoError(t, billShared(ctx, nc, func(ctx context.Context, tx *txnloop.Tx, _ []*kgo.Record) error {
		tx.Produce(ctx, &kgo.Record{Topic: "bills"}, nil)
		stop() // the loop still commits this call
		return nil
	}))
	bills, err := cluster.ReadCommitted(t.Context(), "bills")
	require.NoError(t, err)
	require.Len(t, bills, 1)
}

func TestTransactionTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, "orders"))
		nc, err := cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		session, orders, err := setUp(t.Context(), nc)
		require.NoError(t, err)
		defer session.Close(t.Context())
		defer orders.Close(t.Context())
		require.NoError(t, session.Begin(t.Context()))
		require.NoError(t, orders.ProduceSync(t.Context(), kgo.StringRecord("late")).FirstErr())
		<-time.After(2 * time.Minute) // takes no real time
		require.True(t, txnsession.IsNotCommitted(session.Commit(t.Context())))
	})
}
