package main

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// manual is a store whose writers and committer run only when a test calls them.
type manual struct {
	*bubble.Env

	db        store
	committer process
}

func newManual(t *testing.T, e *bubble.Env) manual {
	m := manual{Env: e, db: open(t, filepath.Join(t.TempDir(), "batches.db"))}
	m.committer = m.uninitialized("manual")
	return m
}

func (m manual) uninitialized(name string) process {
	p, err := newProcess(m.Client, m.db, name)
	require.NoError(m.T, err)
	m.T.Cleanup(func() { require.NoError(m.T, p.pool.Close(context.Background())) })
	return p
}

func (m manual) initialized(name string) process {
	p := m.uninitialized(name)
	require.NoError(m.T, p.pool.Initialize(m.T.Context()))
	return p
}

func (m manual) runWriter(name string) error {
	return runWriter(m.Within(4500*time.Millisecond), m.Client, m.db, name) // ends while it is idle
}

func (m manual) commit() error { return m.committer.commitPending(m.T.Context()) }

func (m manual) redo() error {
	require.NoError(m.T, m.committer.pool.Initialize(m.T.Context()))
	return m.committer.redoAborted(m.T.Context())
}

func (m manual) timeOut() { m.Cluster.Advance(11 * time.Minute) }

// savedBatch adds a batch, and returns its saved transaction.
func (m manual) savedBatch(lines string) (txn txnsession.PreparedTxn) {
	insert(m.T, m.db, "writer", lines)
	writer := m.initialized("writer")
	require.NoError(m.T, writer.writeDue(m.T.Context()))
	require.NoError(m.T, writer.pool.Close(m.T.Context()))
	require.NoError(m.T, m.db.QueryRowContext(m.T.Context(), `SELECT txn FROM batches ORDER BY id DESC`).Scan(&txn))
	return txn
}

// abortedBatch is savedBatch for a transaction that the store knows to be aborted.
func (m manual) abortedBatch(lines string) txnsession.PreparedTxn {
	txn := m.savedBatch(lines)
	m.Initialized(txn.TransactionalID)
	require.NoError(m.T, m.commit())
	return txn
}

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
		m.exec(`UPDATE batches SET txn = NULL, lines = 'unsaved' WHERE id = 2`) // as after a kill before save
		require.NoError(t, m.commit())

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

// docs/reference/prepared-transactions.md says that such a save need not be prevented.
func TestWriterAbortsItsTransactionIfAPredecessorSavesTheBatchLate(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		m := newManual(t, e)
		late := m.savedBatch("tea")
		m.exec(makeDue, "tea", late) // its save is still on the way
		writes := e.Cut(kmsg.Produce, txntest.CutBefore)
		defer m.start(runWriter, "writer")()
		bubble.Pass(2 * time.Second)
		require.Positive(t, writes.Hits())
		isSaved, err := m.db.save(t.Context(), 1, late)
		require.NoError(t, err)
		require.True(t, isSaved)
		writes.Remove()

		defer m.start(runCommitter, "committer")()
		bubble.Pass(10 * time.Second)
		e.RequireOpen()
		e.RequireCommitted("bills", "tea")
	})
}

// docs/recipes/writer-and-committer.md advises checking the output after ErrOutcomeLost.
func TestBatchWhoseOutcomeIsLostIsFinishedByHand(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		m := newManual(t, e)
		lost := m.savedBatch("tea")
		require.NoError(t, m.commit())
		e.Initialized(lost.TransactionalID)
		lost.Witness = txnsession.Witness{}                       // as after retention has deleted it
		m.exec(`UPDATE batches SET txn = $1, done = false`, lost) // the committer was killed before markDone
		m.savedBatch("milk")
		require.ErrorIs(t, m.commit(), txnsession.ErrOutcomeLost)
		require.NoError(t, m.redo())
		require.Equal(t, "1", m.batches("NOT done AND NOT aborted"), "it stays pending, and holds up no other batch")

		e.RequireCommitted("bills", "tea", "milk") // the check of the output
		if isFollowed {
			require.NoError(t, m.db.markDone(t.Context(), lost))
		} else {
			m.exec(makeDue, "tea", lost)
		}
		require.NoError(t, m.runWriter("writer"))
		require.NoError(t, m.commit())
		e.RequireCommitted("bills", bubble.IfFollowed(isFollowed, []string{"tea", "milk"}, []string{"tea", "milk", "tea"})...)
	})
}

// makeDue is the statement on the recipe's page.
const makeDue = `UPDATE batches SET lines = $1, txn = NULL, aborted = false WHERE txn = $2`

// docs/recipes/writer-and-committer.md advises giving such a batch its lines again.
func TestBatchThatCannotBeRedoneIsReportedAndHoldsUpNoOther(t *testing.T) {
	for name, spoil := range map[string]func(manual, txnsession.PreparedTxn) (_ txnsession.PreparedTxn, cause string){
		"retention": func(m manual, txn txnsession.PreparedTxn) (txnsession.PreparedTxn, string) {
			var start kadm.Offsets
			start.AddOffset("bills", txn.Witness.Partition, txn.Witness.Offset+1, -1)
			deleted, err := kadm.NewClient(m.Kgo()).DeleteRecords(m.T.Context(), start)
			require.NoError(m.T, err)
			require.NoError(m.T, deleted.Error())
			return txn, "retention"
		},
		"ktxn1": func(m manual, txn txnsession.PreparedTxn) (txnsession.PreparedTxn, string) {
			old := txnsession.PreparedTxn{
				TransactionalID: txn.TransactionalID, ProducerID: txn.ProducerID, ProducerEpoch: txn.ProducerEpoch,
				TransactionVersion: txn.TransactionVersion, Witness: txn.Witness,
			}
			require.Regexp(m.T, "^ktxn1", old.String())
			m.exec(`UPDATE batches SET txn = $1, aborted = false`, old)
			return old, producer.ErrNotRedoable.Error()
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				m := newManual(t, e)
				spoiled, cause := spoil(m, m.abortedBatch("tea"))
				m.abortedBatch("cake")
				for range 2 {
					err := m.redo()
					require.ErrorContains(t, err, cause)
					require.ErrorContains(t, err, spoiled.String())
					require.NoError(t, m.commit())
					require.Equal(t, "1", m.batches("aborted AND NOT done"))
					e.RequireCommitted("bills", "cake")
				}

				m.exec(makeDue, "tea", spoiled)
				require.NoError(t, m.runWriter("writer"))
				require.NoError(t, m.commit())
				require.NoError(t, m.redo())
				e.RequireCommitted("bills", "cake", "tea")
			})
		})
	}
}

func TestRedoThatHangsDelaysNoCommit(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		m := newManual(t, e)
		m.abortedBatch("tea")
		fetches := e.Cut(kmsg.Fetch, txntest.CutBefore)
		defer m.start(runCommitter, "committer")()
		bubble.Pass(5 * time.Second)
		m.savedBatch("cake")
		bubble.Pass(2 * time.Second)
		require.Equal(t, "2", m.batches("done"))
		require.Positive(t, fetches.Hits())
		fetches.Remove()
		bubble.Pass(10 * time.Second)
		e.RequireCommitted("bills", "cake", "tea")
	})
}
