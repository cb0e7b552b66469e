package main

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// startWriter runs a writer until stop is called.
func (m manual) startWriter(name string) (stop func()) {
	ctx, cancel := context.WithCancel(m.T.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(m.T, runWriter(ctx, m.Client, m.committer, m.db, name)) })
	return func() { cancel(); running.Wait() }
}

// due returns the lines of the batches that are due.
func (m manual) due() (lines string) {
	const query = `SELECT coalesce(group_concat(lines, ' ' ORDER BY id), '') FROM batches WHERE txn IS NULL AND NOT done`
	require.NoError(m.T, m.db.QueryRowContext(m.T.Context(), query).Scan(&lines))
	return lines
}

// loseSaveResponses makes each save that changes a batch fail, although SQLite keeps the change.
func (m manual) loseSaveResponses() {
	m.exec(`CREATE TABLE lost_responses (id integer);
		CREATE TRIGGER lose_response AFTER UPDATE ON batches WHEN new.txn IS NOT NULL BEGIN
			INSERT INTO lost_responses VALUES (new.id);
			SELECT RAISE(FAIL, 'connection reset');
		END`)
	m.T.Cleanup(func() {
		var lost int
		require.NoError(m.T, m.db.QueryRowContext(context.Background(), `SELECT count(*) FROM lost_responses`).Scan(&lost))
		require.Positive(m.T, lost, "lost responses")
	})
}

func TestCommitterFinishesCommittedBatchesAndMakesAbortedOnesDue(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		m := newManual(t, e)
		m.exec(`CREATE TABLE saved (id integer, txn text)`)
		for _, name := range []string{"a", "restarted", "b"} {
			own := newManual(t, e) // a writer would commit the others' transactions
			insert(t, own.db, name, name)
			require.NoError(t, own.runWriter(name))
			pending, err := own.db.pending(t.Context())
			require.NoError(t, err)
			m.exec(`INSERT INTO batches (writer, lines, txn) VALUES ($1, $1, $2)`, name, pending[0])
		}
		require.NoError(t, newManual(t, e).runWriter("restarted")) // without the store, it aborts its prepared transaction
		e.RequireCommitted("bills")

		m.exec(`INSERT INTO saved SELECT id, txn FROM batches`)
		for range 2 {
			require.NoError(t, m.commit())
			require.Equal(t, "restarted", m.due())
			e.RequireCommitted("bills", "a", "b")
			m.exec(`UPDATE batches SET done = false, txn = saved.txn FROM saved WHERE saved.id = batches.id`) // as after a kill before finish
		}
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
				defer m.startWriter("writer")()
				bubble.Pass(10 * time.Second)
				require.Equal(t, "4", m.due())

				e.Cluster.Advance(c.delay)
				bubble.Pass(10 * time.Second)
				for range 2 {
					require.NoError(t, m.commit())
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
		pool, err := txnsession.NewPool(e.Client, "writer", 4)
		require.NoError(t, err)
		defer pool.Close(t.Context())
		require.NoError(t, pool.Initialize(t.Context()))

		insert(t, m.db, "writer", "tea")
		id, records, err := m.db.due(t.Context(), "writer")
		require.NoError(t, err)
		require.NoError(t, writeBatch(t.Context(), pool, m.db, "writer"))
		if !isFollowed {
			again, err := pool.Prepare(t.Context(), func(ctx context.Context, session *txnsession.Session) error {
				out, err := producer.For(session)
				require.NoError(t, err)
				return out.ProduceSync(ctx, records...).FirstErr()
			})
			require.NoError(t, err)
			require.NoError(t, m.db.save(t.Context(), id, again))
		}
		insert(t, m.db, "writer", "cake")
		require.NoError(t, writeBatch(t.Context(), pool, m.db, "writer"))
		require.NoError(t, m.commit())
		require.Empty(t, m.due())
		e.RequireCommitted("bills", bubble.IfFollowed(isFollowed, []string{"tea", "cake"}, []string{"tea"})...)

		require.NoError(t, pool.Close(t.Context()))
		require.NoError(t, m.runWriter("writer")) // aborts the second transaction
		e.RequireCommitted("bills", "tea", "cake")
	})
}

// docs/recipes/writer-and-committer.md advises waiting for each batch if order matters.
func TestBatchesStayInOrderOnlyIfEachIsDoneBeforeTheNext(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		m := newManual(t, e)
		defer m.startWriter("writer")()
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
			addNext()
		}
		require.Equal(t, bubble.IfFollowed(isFollowed, []string{"a", "b"}, []string{"b", "a"}), e.Committed("bills"))
	})
}
