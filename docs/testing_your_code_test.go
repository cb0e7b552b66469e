package docs_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// The functions here are the code of testing-your-code.md. A test compares the
// two.

func unavailable(cluster *txntest.Cluster) {
	cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Times: 2, Action: txntest.Answer, Code: 15})
}

func neverSent(t *testing.T, cluster *txntest.Cluster, work func()) {
	t.Helper()
	before := cluster.Requests(int16(kmsg.EndTxn))
	work()
	require.Equal(t, before, cluster.Requests(int16(kmsg.EndTxn)), "nothing was ended")
}

func betweenCommitAndMarkers(cluster *txntest.Cluster, commit, look func()) {
	resume := cluster.StallMarkers()
	commit() // succeeds: the outcome is decided
	look()   // read_committed readers do not see it yet
	resume()
}

func timedOut(cluster *txntest.Cluster) {
	cluster.Advance(time.Minute) // aborts what has been open longer than its timeout
}

func failover(cluster *txntest.Cluster) error {
	if err := cluster.MoveCoordinator("orders-0", 1); err != nil {
		return err
	}
	if err := cluster.KillNode(2); err != nil {
		return err
	}
	return cluster.RestartNode(2)
}

func TestInABubble(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, "in"))
		nc, err := cluster.NewClient()
		require.NoError(t, err)
		defer nc.Close()
		session, err := txnsession.New(nc, "id", txnsession.TransactionTimeout(time.Minute))
		require.NoError(t, err)
		defer session.Close(t.Context())
		require.NoError(t, session.Initialize(t.Context()))
		require.NoError(t, session.Begin(t.Context()))
		require.NoError(t, session.AddPartitions(t.Context(), map[string][]int32{"in": {0}}))
		time.Sleep(2 * time.Minute) // the bubble's clock, so this takes no real time
		require.NoError(t, session.Abort(t.Context()))
	})
}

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

var _ = []any{unavailable, neverSent, betweenCommitAndMarkers, timedOut, failover}
