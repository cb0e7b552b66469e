package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// redo is a snippet of docs/two-phase-commit.md.
func redo(ctx context.Context, nc *netclient.Client, pool *txnsession.Pool, aborted txnsession.PreparedTxn,
	replace func(old, next txnsession.PreparedTxn) (bool, error),
) error {
	redone, err := pool.Prepare(ctx, func(ctx context.Context, session *txnsession.Session) error {
		return producer.Redo(ctx, session, aborted)
	})
	if err != nil {
		return err // nothing is prepared
	}
	isReplaced, err := replace(aborted, redone)
	if err != nil {
		return err // the store may have either value
	}
	session, err := txnsession.ResumePrepared(nc, redone)
	if err != nil {
		return err
	}
	defer session.Close(ctx)
	if !isReplaced { // another process was first
		return session.Abort(ctx)
	}
	return session.Commit(ctx)
}

// savedValue is a store with one transaction.
type savedValue struct{ txn txnsession.PreparedTxn }

func (s *savedValue) replace(old, next txnsession.PreparedTxn) (bool, error) {
	if s.txn != old {
		return false, nil
	}
	s.txn = next
	return true, nil
}

// timedOutValue returns a store whose transaction has the order "tea", and has timed out.
func timedOutValue(e *bubble.Env) *savedValue {
	saved := &savedValue{crashAfterPrepare(e, "tea")}
	e.Cluster.Advance(2 * time.Minute)
	require.True(e.T, txnsession.IsNotCommitted(resume(e.T.Context(), e.Client, saved.txn)))
	return saved
}

func redoPool(e *bubble.Env, prefix string) *txnsession.Pool {
	pool, err := txnsession.NewPool(e.Client, prefix, 1)
	require.NoError(e.T, err)
	e.T.Cleanup(func() { require.NoError(e.T, pool.Close(context.Background())) })
	require.NoError(e.T, pool.Initialize(e.T.Context()))
	return pool
}

// docs/two-phase-commit.md advises committing a copy only after it has replaced the saved value.
func TestTwoCommittersCommitOneCopyOnlyIfItMustReplaceTheSavedValue(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		saved := timedOutValue(e)
		aborted := saved.txn
		always := func(_, _ txnsession.PreparedTxn) (bool, error) { return true, nil }
		for _, name := range []string{"first", "second"} {
			require.NoError(t, redo(t.Context(), e.Client, redoPool(e, name), aborted, bubble.IfFollowed(isFollowed, saved.replace, always)))
		}
		e.RequireOpen()
		e.RequireCommitted("orders", bubble.IfFollowed(isFollowed, []string{"tea"}, []string{"tea", "tea"})...)
	})
}

// docs/two-phase-commit.md advises starting over from the saved value after an error.
func TestRedoStartsOverAfterAFailedReplacement(t *testing.T) {
	for name, isApplied := range map[string]bool{"request lost": false, "response lost": true} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				saved, pool := timedOutValue(e), redoPool(e, "committer")
				failing := func(old, next txnsession.PreparedTxn) (bool, error) {
					if isApplied {
						_, _ = saved.replace(old, next)
					}
					return false, errDatabase
				}
				require.ErrorIs(t, redo(t.Context(), e.Client, pool, saved.txn, failing), errDatabase)

				err := resume(t.Context(), e.Client, saved.txn)
				require.Equal(t, !isApplied, txnsession.IsNotCommitted(err), "%v", err)
				if !isApplied { // waits for the timeout of the unsaved copy
					err = redo(t.Context(), e.Client, pool, saved.txn, saved.replace)
				}
				require.NoError(t, err)
				e.RequireOpen()
				e.RequireOrders("tea")
			})
		})
	}
}
