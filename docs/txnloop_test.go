package docs_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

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
	loop, err := txnloop.New(nc, txnloop.ShareGroup("shared-billing", []string{"orders"}), bill, txnloop.DeadLetters("bad-orders"))
	if err != nil {
		return err
	}
	return loop.Run(ctx)
}

func TestShareLoopReadsEarlierCommittedOrders(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("orders-0")
		e.begin(session, "aborted")
		require.NoError(t, session.Abort(t.Context()))
		e.write("tea", "garbage")
		require.NoError(t, billShared(e.timeout(10*time.Second), e.nc, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if string(r.Value) == "garbage" {
				tx.Reject(r, errors.New("not an order"))
				return nil
			}
			tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
			return nil
		})))
		e.requireCommitted("bills", "tea")
		e.requireCommitted("bad-orders", "garbage")
	})
}
