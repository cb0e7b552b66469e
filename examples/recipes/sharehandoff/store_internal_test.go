package main

import (
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnsession"
)

// storeDownFor returns a store whose directory is missing until d has passed.
func storeDownFor(t *testing.T, d time.Duration) store {
	dir := filepath.Join(t.TempDir(), "pending")
	recovery := time.AfterFunc(d, func() { assert.NoError(t, os.Mkdir(dir, 0o700)) })
	t.Cleanup(func() { recovery.Stop() })
	return store(dir)
}

func requirePending(t *testing.T, db store, want int) []txnsession.PreparedTxn {
	t.Helper()
	pending, err := db.pending()
	require.NoError(t, err)
	require.Len(t, pending, want)
	return pending
}

// docs/recipes/share-hand-off.md requires save to succeed if the transaction is already there.
// Otherwise the worker would stall forever, as it does for a while in the next test.
func TestSaveAndRemoveCanBeRepeated(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		db := store(t.TempDir())
		e.Write("tea")
		require.NoError(t, worker(db, "biller")(e.Within(10*time.Second), e.Client))
		saved := requirePending(t, db, 1)[0]
		require.NoError(t, db.save(saved), "the worker retries save")
		require.Equal(t, saved, requirePending(t, db, 1)[0])
		require.NoError(t, db.remove(saved))
		require.NoError(t, db.remove(saved), "a worker and the committer may both remove it")
		requirePending(t, db, 0)
	})
}

// The store is back before the transaction times out, so the worker saves the one that it has prepared.
func TestWorkerStallsUntilSaveSucceeds(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		db := storeDownFor(t, time.Minute)
		e.Write("tea")
		var running sync.WaitGroup
		defer running.Wait()
		ctx := e.Within(2 * time.Minute)
		running.Go(func() { assert.NoError(t, worker(db, "biller")(ctx, e.Client)) })
		bubble.Pass(10 * time.Second)
		e.Write("cake")
		bubble.Pass(45 * time.Second)
		requireWritten(e, "tea")

		bubble.Pass(10 * time.Second)
		requirePending(t, db, 2)
		commitSaved(t.Context(), newCommitter(e), db)
		e.RequireCommitted("bills", "tea", "cake")
		requireWritten(e, "tea", "cake")
		requirePending(t, db, 0)
	})
}

func TestHalfSavedTransactionIsNotPending(t *testing.T) {
	db := store(t.TempDir())
	require.NoError(t, os.WriteFile(filepath.Join(string(db), "killed.txn.tmp"), []byte("ktxn1"), 0o600))
	requirePending(t, db, 0)
}
