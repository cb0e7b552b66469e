package main

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// start runs a writer or a committer until stop is called.
func (m manual) start(run func(context.Context, *netclient.Client, store, string) error, name string) (stop func()) {
	ctx, cancel := context.WithCancel(m.T.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(m.T, run(ctx, m.Client, m.db, name)) })
	return func() { cancel(); running.Wait() }
}

// batches returns the IDs of the batches that meet a condition.
func (m manual) batches(condition string) (ids string) {
	query := `SELECT coalesce(group_concat(id, ' ' ORDER BY id), '') FROM batches WHERE ` + condition
	require.NoError(m.T, m.db.QueryRowContext(m.T.Context(), query).Scan(&ids))
	return ids
}

const isDue = "txn IS NULL AND NOT done"

// loseSaveResponses makes each save or replace that changes a batch fail, although SQLite keeps the change.
func (m manual) loseSaveResponses() {
	m.exec(`CREATE TABLE lost_responses (id integer);
		CREATE TRIGGER lose_response AFTER UPDATE ON batches WHEN new.txn IS NOT NULL AND new.txn IS NOT old.txn BEGIN
			INSERT INTO lost_responses VALUES (new.id);
			SELECT RAISE(FAIL, 'connection reset');
		END`)
	m.T.Cleanup(func() {
		var lost int
		require.NoError(m.T, m.db.QueryRowContext(context.Background(), `SELECT count(*) FROM lost_responses`).Scan(&lost))
		require.Positive(m.T, lost, "lost responses")
	})
}

func TestCommitterFinishesCommittedBatchesAndRedoesAbortedOnes(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		m := newManual(t, e)
		for _, name := range []string{"a", "restarted", "b"} {
			insert(t, m.db, name, name)
			require.NoError(t, m.initialized(name).writeDue(t.Context()))
		}
		require.Empty(t, m.batches("lines <> ''"), "a saved batch keeps no input")
		m.initialized("restarted") // aborts its saved transaction
		e.RequireCommitted("bills")

		m.exec(`CREATE TABLE saved AS SELECT id, txn FROM batches`)
		for range 2 {
			m.exec(`UPDATE batches SET done = false, aborted = false, txn = saved.txn FROM saved WHERE saved.id = batches.id`) // as after a kill
			require.NoError(t, m.commit())
			require.Equal(t, "2", m.batches("aborted"))
			require.Equal(t, "1 3", m.batches("done"))
			e.RequireCommitted("bills", "a", "b")
		}
		require.NoError(t, m.redo())
		require.NoError(t, m.commit())
		require.Empty(t, m.batches("aborted OR NOT done"))
		e.RequireCommitted("bills", "a", "b", "restarted")
	})
}

// A redo would change the order, and can fail on a compacted topic.
func TestRestartedWriterCommitsWhatWasSavedWithoutARedo(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		m := newManual(t, e)
		m.savedBatch("tea")
		require.NoError(t, m.runWriter("writer"))
		require.Equal(t, "1", m.batches("done"))
		e.RequireCommitted("bills", "tea")
	})
}

func TestWriterThatIsStoppedWhileItCommitsAbortsNothing(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		m := newManual(t, e)
		m.savedBatch("tea")
		commits := e.Cut(kmsg.EndTxn, txntest.CutBefore)
		require.ErrorIs(t, m.runWriter("writer"), context.DeadlineExceeded)
		require.Positive(t, commits.Hits())
		commits.Remove()
		require.NoError(t, m.commit())
		e.RequireCommitted("bills", "tea")
	})
}

func TestWriterRestartsLoseNothingWhileNoCommitCanSucceed(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		m := newManual(t, e)
		commits := e.Cut(kmsg.EndTxn, txntest.CutBefore)
		defer m.start(runCommitter, "committer")()
		batches := []string{"a", "b", "c"}
		for _, lines := range batches {
			insert(t, m.db, "writer", lines)
			require.NoError(t, runWriter(e.Within(40500*time.Millisecond), m.Client, m.db, "writer")) // outlasts its attempt to commit
		}
		require.Empty(t, m.batches(isDue))
		require.Positive(t, commits.Hits())
		commits.Remove()
		bubble.Pass(10 * time.Second)
		e.RequireCommitted("bills", batches...)
	})
}

func TestCommitterRedoesMoreTransactionsThanItHasSessions(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		m := newManual(t, e)
		var batches []string
		for i := range 10 {
			batches = append(batches, strconv.Itoa(i))
			m.savedBatch(batches[i])
		}
		m.timeOut()
		defer m.start(runCommitter, "committer")()
		bubble.Pass(15 * time.Second)
		e.RequireCommitted("bills", batches...)
	})
}

// Both committers have copied a transaction. docs/recipes/writer-and-committer.md advises aborting the copy that the
// store rejects.
func TestRejectedCopyBlocksConsumersUnlessItIsAborted(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		m := newManual(t, e)
		old := m.abortedBatch("tea")
		second := m.initialized("second")
		txn, err := second.pool.Prepare(t.Context(), func(ctx context.Context, session *txnsession.Session) error {
			return producer.Redo(ctx, session, old)
		})
		require.NoError(t, err)
		require.NoError(t, m.redo())

		if isFollowed {
			replace := func(ctx context.Context) (bool, error) { return m.db.replace(ctx, old, txn) }
			require.NoError(t, second.saveOrAbort(t.Context(), txn, replace))
		}
		require.NoError(t, m.commit())
		e.RequireOpen(bubble.IfFollowed(isFollowed, nil, []string{"second-0"})...)
		e.RequireCommitted("bills", bubble.IfFollowed(isFollowed, []string{"tea"}, nil)...)
	})
}

// docs/recipes/writer-and-committer.md advises a name for each process.
func TestCommitterExitsIfAnotherHasItsName(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		m := newManual(t, e)
		exited := make(chan error)
		go func() { exited <- runCommitter(e.Within(time.Minute), e.Client, m.db, "first") }()
		bubble.Pass(time.Second)
		m.abortedBatch("tea")
		defer m.start(runCommitter, bubble.IfFollowed(isFollowed, "second", "first"))()
		require.Equal(t, !isFollowed, txnsession.IsFenced(<-exited))
		e.RequireCommitted("bills", "tea")
	})
}

func TestWriterWithFourPendingBatchesWaitsForTheirCommitOrTimeout(t *testing.T) {
	for name, c := range map[string]struct {
		delay  time.Duration // of the committer
		billed []string
	}{
		"commit":  {0, []string{"0", "1", "2", "3", "4"}},
		"timeout": {11 * time.Minute, []string{"4", "0", "1", "2", "3"}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				m := newManual(t, e)
				for i := range 5 {
					insert(t, m.db, "writer", strconv.Itoa(i))
				}
				defer m.start(runWriter, "writer")()
				bubble.Pass(10 * time.Second)
				require.Equal(t, "5", m.batches(isDue))

				e.Cluster.Advance(c.delay)
				bubble.Pass(10 * time.Second)
				for range 2 {
					require.NoError(t, m.commit())
					require.NoError(t, m.redo())
					bubble.Pass(10 * time.Second)
				}
				require.Equal(t, c.billed, e.Committed("bills"))
			})
		})
	}
}

// docs/recipes/writer-and-committer.md advises repeating a failed save, instead of preparing the batch again.
// The first save has only lost its response. So the store ignores the second transaction, which nobody ends.
func TestBatchThatIsPreparedAgainAfterAFailedSaveBlocksConsumers(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		m := newManual(t, e)
		m.loseSaveResponses()
		writer := m.initialized("writer")

		insert(t, m.db, "writer", "tea")
		id, records, err := m.db.due(t.Context(), "writer")
		require.NoError(t, err)
		require.NoError(t, writer.writeDue(t.Context()))
		if !isFollowed {
			again, err := writer.pool.Prepare(t.Context(), func(ctx context.Context, session *txnsession.Session) error {
				out, err := producer.For(session)
				require.NoError(t, err)
				return out.ProduceSync(ctx, records...).FirstErr()
			})
			require.NoError(t, err)
			isSaved, err := m.db.save(t.Context(), id, again)
			require.NoError(t, err)
			require.False(t, isSaved)
		}
		insert(t, m.db, "writer", "cake")
		require.NoError(t, writer.writeDue(t.Context()))
		require.NoError(t, m.commit())
		require.Empty(t, m.batches(isDue))
		e.RequireCommitted("bills", bubble.IfFollowed(isFollowed, []string{"tea", "cake"}, []string{"tea"})...)

		require.NoError(t, writer.pool.Close(t.Context()))
		require.NoError(t, m.runWriter("writer")) // aborts the second transaction
		e.RequireCommitted("bills", "tea", "cake")
	})
}

// docs/recipes/writer-and-committer.md advises waiting for each batch if order matters.
func TestBatchesStayInOrderOnlyIfEachIsDoneBeforeTheNext(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		m := newManual(t, e)
		defer m.start(runWriter, "writer")()
		batches := []string{"a", "b"}
		addNext := func() {
			var unfinished int
			require.NoError(t, m.db.QueryRowContext(t.Context(), `SELECT count(*) FROM batches WHERE NOT done`).Scan(&unfinished))
			mustWait := isFollowed && unfinished > 0
			if len(batches) > 0 && !mustWait {
				insert(t, m.db, "writer", batches[0])
				batches = batches[1:]
			}
			bubble.Pass(5 * time.Second)
		}
		for range 2 { // the committer is down, and only the first batch times out
			addNext()
			e.Cluster.Advance(6 * time.Minute)
		}
		for range 3 {
			require.NoError(t, m.commit())
			require.NoError(t, m.redo())
			addNext()
		}
		require.Equal(t, bubble.IfFollowed(isFollowed, []string{"a", "b"}, []string{"b", "a"}), e.Committed("bills"))
	})
}
