package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// docs/share-groups.md and docs/reference/claim-log.md state these defaults.
func TestClaimLogLowersTheDefaultTimeoutFromASessionsSecondTransaction(t *testing.T) {
	type work = func(context.Context, *txnsession.Session) error
	// timeouts prepares and commits two transactions with a claim each, and returns their timeouts.
	timeouts := func(e *bubble.Env, prepare func(work) txnsession.PreparedTxn, afterCommit func()) (all []time.Duration) {
		ctx := e.Within(time.Minute)
		e.SetUpShareGroup("shipping")
		in, err := shareconsumer.New(e.Client, "shipping", shareconsumer.Topics("orders"), shareconsumer.ClaimLog("ktxn-claims"))
		require.NoError(e.T, err)
		defer in.Close(ctx)
		committer, err := txnsession.NewCommitter(e.Client)
		require.NoError(e.T, err)
		e.Write("tea", "cake")
		for range 2 {
			batch, err := in.Poll(ctx, 1)
			require.NoError(e.T, err)
			prepared := prepare(func(ctx context.Context, s *txnsession.Session) error {
				return in.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(batch.Records...)...)
			})
			open, err := committer.Leftovers(ctx, "")
			require.NoError(e.T, err)
			require.Len(e.T, open, 1)
			all = append(all, open[0].Timeout)
			require.NoError(e.T, resume(ctx, e.Client, prepared))
			afterCommit()
		}
		return all
	}

	t.Run("plain session", func(t *testing.T) {
		bubble.Run(t, func(t *testing.T, e *bubble.Env) {
			s := e.Initialized("shipper")
			prepare := func(fn work) txnsession.PreparedTxn {
				require.NoError(t, s.Begin(t.Context()))
				require.NoError(t, fn(t.Context(), s))
				prepared, err := s.Prepare(t.Context())
				require.NoError(t, err)
				return prepared
			}
			commit := func() { require.NoError(t, s.Commit(t.Context())) }
			require.Equal(t, []time.Duration{time.Minute, 30 * time.Second}, timeouts(e, prepare, commit))
		})
	})
	t.Run("pool, which replaces a session that has prepared", func(t *testing.T) {
		bubble.Run(t, func(t *testing.T, e *bubble.Env) {
			pool, err := txnsession.NewPool(e.Client, "shipper", 1)
			require.NoError(t, err)
			defer pool.Close(t.Context())
			require.NoError(t, pool.Initialize(t.Context()))
			prepare := func(fn work) txnsession.PreparedTxn {
				prepared, err := pool.Prepare(t.Context(), fn)
				require.NoError(t, err)
				return prepared
			}
			require.Equal(t, []time.Duration{time.Minute, time.Minute}, timeouts(e, prepare, func() {}))
		})
	})
}
