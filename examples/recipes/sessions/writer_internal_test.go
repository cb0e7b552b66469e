package sessions

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func writer(e *bubble.Env, db store, name string) *txnsession.Pool {
	pool, err := startWriter(e.T.Context(), e.Client, db, name)
	require.NoError(e.T, err)
	e.T.Cleanup(func() { _ = pool.Close(e.T.Context()) }) // fails if the test fenced it
	return pool
}

func prepare(e *bubble.Env, pool *txnsession.Pool, db store, value string) error {
	return prepareBatch(e.Within(10*time.Second), pool, db, value, []*kgo.Record{{Topic: "orders", Value: []byte(value)}})
}

// crashAfterPrepare leaves a prepared transaction whose one record is its ID.
func crashAfterPrepare(e *bubble.Env, id string) txnsession.PreparedTxn {
	session := e.Initialized(id)
	e.Begin(session, id)
	prepared, err := session.Prepare(e.T.Context())
	require.NoError(e.T, err)
	require.NoError(e.T, session.Close(e.T.Context()))
	return prepared
}

// commitPrepared commits a transaction from outside its session, as a committer does.
func commitPrepared(e *bubble.Env, txn txnsession.PreparedTxn) error {
	session, err := txnsession.ResumePrepared(e.Client, txn)
	require.NoError(e.T, err)
	defer session.Close(e.T.Context())
	return session.Commit(e.T.Context())
}

func TestCommitterCommitsStoredTransactions(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		var saved textStore
		for _, name := range []string{"a", "restarted", "b"} {
			pool := writer(e, new(textStore), name)
			require.NoError(t, prepare(e, pool, &saved, name))
			require.NoError(t, pool.Close(t.Context()))
		}
		writer(e, new(textStore), "restarted") // without the store, it aborts its prepared transaction
		e.RequireCommitted("orders")
		for range 2 {
			db := &textStore{pending: slices.Clone(saved.pending)}
			require.NoError(t, commitStored(t.Context(), e.Client, db))
			require.Equal(t, []bool{true, false, true}, db.outcomes)
			e.RequireCommitted("orders", "a", "b")
		}
	})
}

func TestWriterWaitsForTheCommitter(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		db := new(textStore)
		pool := writer(e, db, "a")
		for i := range 4 {
			require.NoError(t, prepare(e, pool, db, fmt.Sprint(i)))
		}
		require.ErrorIs(t, prepare(e, pool, db, "too early"), context.DeadlineExceeded)
		require.NoError(t, commitStored(t.Context(), e.Client, db))
		require.NoError(t, prepare(e, pool, db, "4"))
		require.NoError(t, commitStored(t.Context(), e.Client, db))
		e.RequireCommitted("orders", "0", "1", "2", "3", "4")
	})
}

func TestRestartedWriterCommitsOnlyWhatWasSaved(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		db := new(textStore)
		pool := writer(e, db, "a")
		require.NoError(t, prepare(e, pool, new(textStore), "never saved"))
		require.NoError(t, prepare(e, pool, db, "saved"))
		require.NoError(t, pool.Close(t.Context()))

		cut := e.Cut(kmsg.EndTxn, txntest.CutBefore)
		_, err := startWriter(t.Context(), e.Client, db, "a")
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		cut.Remove()

		writer(e, db, "a")
		e.RequireOpen()
		e.RequireCommitted("orders", "saved")
	})
}

func TestWriterContinuesAfterItsTransactionsTimeOut(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		db := new(textStore)
		pool := writer(e, db, "a")
		for range 4 {
			require.NoError(t, prepare(e, pool, db, "expired"))
		}
		e.Cluster.Advance(11 * time.Minute)
		require.NoError(t, prepare(e, pool, db, "in time"))
		require.NoError(t, commitStored(t.Context(), e.Client, db))
		require.Equal(t, []bool{false, false, false, false, true}, db.outcomes)
		e.RequireCommitted("orders", "in time")
	})
}

func TestWriterAndCommitterCommitEachBatchOnce(t *testing.T) {
	kill := func(key kmsg.Key, action txntest.Action) func(*bubble.Env, *batchTable) {
		return func(e *bubble.Env, db *batchTable) { e.KillAt(e.Cut(key, action), db.writeAndCommit) }
	}
	down := func(key kmsg.Key, d time.Duration) func(*bubble.Env, *batchTable) {
		return func(e *bubble.Env, _ *batchTable) { outage.Brokers(e.T, e.Cluster, key, d) }
	}
	downPastTimeout := func(e *bubble.Env, _ *batchTable) {
		outage.Brokers(e.T, e.Cluster, kmsg.EndTxn, 20*time.Second)
		time.AfterFunc(10*time.Second, func() { e.Cluster.Advance(11 * time.Minute) })
	}
	for name, disturb := range map[string]func(*bubble.Env, *batchTable){
		"killed before Save":       kill(kmsg.Produce, txntest.CutAfter),
		"killed before the commit": kill(kmsg.EndTxn, txntest.CutBefore),
		"killed before Finish":     kill(kmsg.EndTxn, txntest.CutAfter),
		"outage at the start":      down(kmsg.InitProducerID, outage.PastTimeouts),
		"outage in Prepare":        down(kmsg.Produce, outage.PastRetries),
		"outage in the commit":     down(kmsg.EndTxn, outage.PastTimeouts),
		"outage past the timeout":  downPastTimeout,
		"Save loses its response":  func(_ *bubble.Env, db *batchTable) { db.saveErr = bubble.ErrDown },
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				db := newBatchTable()
				disturb(e, db)
				require.NoError(t, db.writeAndCommit(e.Within(outage.PastRetries+time.Minute), e.Client))
				e.RequireCommitted("orders", sixBatches...)
				require.Empty(t, db.pending)
			})
		})
	}
}

// docs/recipes/writer-and-committer.md advises against preparing the batch again.
// Save has stored the transaction, and only lost its response.
func TestBatchThatIsPreparedAgainAfterAFailedSaveIsDuplicated(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		db := newBatchTable()
		db.due, db.saveErr = []string{"tea"}, bubble.ErrDown
		pool := writer(e, db, "writer")
		require.ErrorIs(t, prepare(e, pool, db, "tea"), bubble.ErrDown)
		db.saveErr = nil
		if !isFollowed {
			require.NoError(t, prepare(e, pool, db, "tea"))
		}
		require.NoError(t, pool.Close(t.Context()))
		writer(e, db, "writer")
		require.Empty(t, db.due)
		e.RequireCommitted("orders", slices.Repeat([]string{"tea"}, bubble.IfFollowed(isFollowed, 1, 2))...)
	})
}

// docs/recipes/writer-and-committer.md advises waiting for each batch if order matters.
func TestBatchesStayInOrderOnlyIfEachIsDoneBeforeTheNext(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		db := newBatchTable()
		db.due = []string{"a", "b"}
		pool := writer(e, db, "writer")
		writeNext := func() {
			if isFollowed && len(db.pending) > 0 || len(db.due) == 0 {
				return
			}
			require.NoError(t, prepare(e, pool, db, slices.Min(db.due)))
		}
		for range 2 { // the committer is down, and only the first batch times out
			writeNext()
			e.Cluster.Advance(6 * time.Minute)
		}
		for range 3 {
			require.NoError(t, commitStored(t.Context(), e.Client, db))
			writeNext()
		}
		e.RequireOrders(bubble.IfFollowed(isFollowed, "a b", "b a"))
	})
}

func TestBatchWhoseOutcomeIsLostIsNotWrittenAgain(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		saved := crashAfterPrepare(e, "tea")
		require.NoError(t, commitPrepared(e, saved))
		e.Initialized("tea")
		saved.Witness = txnsession.Witness{} // as after retention has deleted it
		db := newBatchTable()
		db.due = nil
		require.NoError(t, db.Save(t.Context(), "tea", saved))

		require.ErrorIs(t, commitStored(t.Context(), e.Client, db), txnsession.ErrOutcomeLost)
		require.Len(t, db.pending, 1)
		e.RequireOrders("tea") // the check of the output
		require.NoError(t, db.Finish(t.Context(), saved, isFollowed))
		require.NoError(t, db.writeAndCommit(e.Within(10*time.Second), e.Client))
		e.RequireOrders(bubble.IfFollowed(isFollowed, "tea", "tea tea")) //nolint:dupword // the duplicate is the harm
	})
}

func TestRetiredWritersSavedBatchIsCommittedAndTheOtherAborted(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		db := new(textStore)
		pool := writer(e, db, "retired")
		require.NoError(t, prepare(e, pool, new(textStore), "unsaved"))
		require.NoError(t, prepare(e, pool, db, "saved"))
		require.NoError(t, pool.Close(t.Context()))
		if isFollowed {
			require.NoError(t, writer(e, db, "retired").Close(t.Context()))
		}
		require.NoError(t, commitStored(t.Context(), e.Client, db))
		e.RequireOrders(bubble.IfFollowed(isFollowed, "saved", ""))
	})
}
