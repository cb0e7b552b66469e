package txnloop_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// billShared sets up the group, and runs the loop of docs/share-groups.md.
func billShared(ctx context.Context, nc *netclient.Client, bill txnloop.Handler) error {
	if err := shareconsumer.CreateClaimLog(ctx, nc, "ktxn-claims", nil); err != nil {
		return err
	}
	if err := shareconsumer.SetGroupConfig(ctx, nc, "shared-billing", map[string]string{
		"share.auto.offset.reset": "earliest",       // Kafka's default skips what the topics have
		"share.isolation.level":   "read_committed", // and delivers aborted records
	}); err != nil {
		return err
	}
	loop, err := txnloop.New(nc, txnloop.ShareGroup("shared-billing", []string{"orders"}), bill,
		txnloop.DeadLetters("bad-orders"))
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

func TestShareLoopReadsEarlierCommittedOrders(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("orders-0")
		e.Begin(session, "aborted")
		require.NoError(t, session.Abort(t.Context()))
		e.Write("tea", "garbage")
		require.NoError(t, billShared(e.Within(10*time.Second), e.Client, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if string(r.Value) == "garbage" {
				tx.Reject(r, errors.New("not an order"))
				return nil
			}
			tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
			return nil
		})))
		e.RequireCommitted("bills", "tea")
		e.RequireCommitted("bad-orders", "garbage")
	})
}

// docs/testing-your-code.md shows TestShareService.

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
