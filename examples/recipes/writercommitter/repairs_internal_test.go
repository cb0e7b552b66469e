package main

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnsession"
)

// manual is a store whose writers and committer run only when a test calls them.
type manual struct {
	*bubble.Env

	db        store
	committer *txnsession.Committer
}

func newManual(t *testing.T, e *bubble.Env) manual {
	committer, err := txnsession.NewCommitter(e.Client)
	require.NoError(t, err)
	return manual{e, open(t, filepath.Join(t.TempDir(), "batches.db")), committer}
}

func (m manual) runWriter(name string) error {
	return runWriter(m.Within(4500*time.Millisecond), m.Client, m.committer, m.db, name) // ends while it is idle
}

func (m manual) commit() error { return commitSaved(m.T.Context(), m.committer, m.db) }

func (m manual) exec(statement string, args ...any) {
	_, err := m.db.ExecContext(m.T.Context(), statement, args...)
	require.NoError(m.T, err)
}

// docs/reference/prepared-transactions.md advises running a retired writer once more.
func TestRetiredWriterBlocksConsumersUnlessItRunsOnceMore(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		m := newManual(t, e)
		insert(t, m.db, "retired", "saved")
		insert(t, m.db, "retired", "unsaved")
		require.NoError(t, m.runWriter("retired"))
		m.exec(`UPDATE batches SET txn = NULL WHERE lines = 'unsaved'`) // as after a kill before save

		m.exec(`UPDATE batches SET writer = 'other'`)
		if isFollowed {
			require.NoError(t, m.runWriter("retired"))
		}
		require.NoError(t, m.runWriter("other"))
		require.NoError(t, m.commit())
		e.RequireOpen(bubble.IfFollowed(isFollowed, nil, []string{"retired-1"})...)
		if isFollowed {
			e.RequireCommitted("bills", "saved", "unsaved")
		}
	})
}

// docs/recipes/writer-and-committer.md advises checking the output after ErrOutcomeLost.
func TestBatchWhoseOutcomeIsLostIsFinishedByHand(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		m := newManual(t, e)
		insert(t, m.db, "writer", "tea")
		require.NoError(t, m.runWriter("writer"))
		pending, err := m.db.pending(t.Context())
		require.NoError(t, err)
		require.NoError(t, m.committer.Commit(t.Context(), pending).FirstErr()) // the committer is killed before finish
		lost := pending[0]
		e.Initialized(lost.TransactionalID)
		lost.Witness = txnsession.Witness{} // as after retention has deleted it
		m.exec(`UPDATE batches SET txn = $1`, lost)
		require.ErrorIs(t, m.commit(), txnsession.ErrOutcomeLost)
		insert(t, m.db, "writer", "milk")
		require.NoError(t, m.runWriter("writer"))
		e.RequireOpen() // the writer has not started
		m.exec(`DELETE FROM batches WHERE lines = 'milk'`)

		e.RequireCommitted("bills", "tea") // the check of the output
		m.exec(`UPDATE batches SET txn = NULL, done = $1 WHERE txn = $2`, isFollowed, lost)
		require.NoError(t, m.runWriter("writer"))
		require.NoError(t, m.commit())
		e.RequireCommitted("bills", bubble.IfFollowed(isFollowed, []string{"tea"}, []string{"tea", "tea"})...)
	})
}
