package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// docs/operations.md advises a prefix for each pod, and Pool's documentation no new pool after a fence.
func TestRunningPoolsNeedTheirOwnPrefixes(t *testing.T) {
	for name, c := range map[string]struct {
		secondHost     string
		recreatesFirst bool
		want           string
	}{
		"own prefixes":               {"b", false, "tea cake"},
		"same prefix":                {"a", false, "cake"},
		"a new pool after the fence": {"a", true, ""},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				start := func(host string) *txnsession.Pool {
					pool, err := startPool(t.Context(), e.Client, host)
					require.NoError(t, err)
					t.Cleanup(func() { _ = pool.Close(context.Background()) }) // fails if the test has fenced it
					return pool
				}
				place := func(pool *txnsession.Pool, order string, isFenced bool) {
					t.Helper()
					err := placeOrder(t.Context(), pool, bubble.Order(order), &kgo.Record{Topic: "payments"})
					if isFenced {
						require.True(t, txnsession.IsFenced(err), "%v", err)
					} else {
						require.NoError(t, err)
					}
				}
				first, second := start("a"), start(c.secondHost)
				place(first, "tea", c.secondHost == "a")
				if c.recreatesFirst {
					start("a")
				}
				place(second, "cake", c.recreatesFirst)
				e.RequireOrders(c.want)
			})
		})
	}
}

// killPoolInItsCommit leaves a transaction of the prefix "shop-a" open, and a committed record behind it.
func killPoolInItsCommit(e *bubble.Env, opts ...txnsession.Opt) {
	e.KillAt(e.Cut(kmsg.EndTxn, txntest.CutBefore), func(ctx context.Context, nc *netclient.Client) error {
		pool, err := txnsession.NewPool(nc, "shop-a", 8, opts...)
		require.NoError(e.T, err)
		defer pool.Close(ctx)
		require.NoError(e.T, pool.Initialize(ctx))
		require.Error(e.T, placeOrder(ctx, pool, bubble.Order("killed"), &kgo.Record{Topic: "payments"}))
		return nil
	})
	e.Write("behind")
}

// docs/transactions.md advises keeping the prefix across restarts.
func TestRestartWithTheSamePrefixUnblocksConsumers(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		killPoolInItsCommit(e)
		pool, err := startPool(t.Context(), e.Client, bubble.IfFollowed(isFollowed, "a", "b"))
		require.NoError(t, err)
		defer pool.Close(t.Context())
		e.RequireOrders(bubble.IfFollowed(isFollowed, "behind", ""))
	})
}

// docs/reference/sessions.md advises a low TransactionTimeout for a pool whose prefix changes.
func TestShortTimeoutUnblocksConsumersOfAPoolThatNeverRestarts(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(_ *testing.T, e *bubble.Env, isFollowed bool) {
		killPoolInItsCommit(e, bubble.IfFollowed(isFollowed, []txnsession.Opt{txnsession.TransactionTimeout(10 * time.Second)}, nil)...)
		e.Cluster.Advance(10 * time.Second)
		e.RequireOrders(bubble.IfFollowed(isFollowed, "behind", ""))
	})
}
