package sessions

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// handOffWorker returns the worker of the recipe as a service.
func handOffWorker(db store, name string) bubble.Service {
	return func(ctx context.Context, nc *netclient.Client) error { return runHandOff(ctx, nc, db, name) }
}

// handOffAndCommit runs a worker, and a committer that starts after a delay. Both stop two minutes later.
func handOffAndCommit(e *bubble.Env, db store, name string, delay time.Duration) {
	ctx := e.Within(delay + 2*time.Minute)
	var committer sync.WaitGroup
	defer committer.Wait()
	committer.Go(func() {
		time.Sleep(delay) // the bubble's clock
		runCommitter(ctx, e.Client, db)
	})
	require.NoError(e.T, handOffWorker(db, name)(ctx, e.Client))
}

func TestHandOffWorkerSurvivesAKill(t *testing.T) {
	inProduce := txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.CutAfter, Times: -1}
	whilePoolWaits := txntest.Fault{Key: int16(kmsg.DescribeTransactions), Node: txntest.AnyNode, Action: txntest.Delay, Delay: time.Millisecond, Times: -1}
	for name, c := range map[string]struct {
		killed    txntest.Fault
		saved     int
		successor string
	}{
		"before Save":                 {inProduce, 0, "biller-a"},
		"after Save":                  {whilePoolWaits, 1, "biller-a"},
		"after Save, without restart": {whilePoolWaits, 1, "biller-b"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				db := new(sharedStore)
				e.Write("tea")
				e.KillAt(e.Cluster.Inject(c.killed), handOffWorker(db, "biller-a"))
				require.Len(t, db.texts.pending, c.saved)
				e.RequireCommitted("bills")
				e.Write("cake")
				handOffAndCommit(e, db, c.successor, time.Second)
				e.RequireCommitted("bills", "tea", "cake")
				require.NotContains(t, db.texts.outcomes, false, "the restart has aborted a saved transaction")
			})
		})
	}
}

func TestHandOffThroughADirectorySurvivesAKill(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		db := dirStore(t.TempDir())
		requirePending := func(want int) []txnsession.PreparedTxn {
			pending, err := db.Pending(t.Context())
			require.NoError(t, err)
			require.Len(t, pending, want)
			return pending
		}
		halfSaved := filepath.Join(string(db), "killed.txn.tmp")
		require.NoError(t, os.WriteFile(halfSaved, []byte("ktxn1"), 0o600))

		e.Write("tea")
		afterSave := txntest.Fault{Key: int16(kmsg.DescribeTransactions), Node: txntest.AnyNode, Action: txntest.Delay, Delay: time.Millisecond, Times: -1}
		e.KillAt(e.Cluster.Inject(afterSave), handOffWorker(db, "biller-a"))
		saved := requirePending(1)[0]
		require.NoError(t, db.Save(t.Context(), "", saved), "the worker retries Save")
		requirePending(1)
		e.RequireCommitted("bills")

		e.Write("cake")
		handOffAndCommit(e, db, "biller-b", time.Second) // only the store leads to the transaction of biller-a
		e.RequireCommitted("bills", "tea", "cake")
		requirePending(0)
		require.NoError(t, db.Finish(t.Context(), saved, true), "a worker and the committer may both finish it")
	})
}

func TestHandOffWorkerOutlastsAFailingStore(t *testing.T) {
	for name, c := range map[string]struct {
		readOnly, committerDelay time.Duration
		lostResponses            int
	}{
		"read-only for a minute":     {readOnly: time.Minute},
		"read-only past the timeout": {readOnly: 11 * time.Minute, committerDelay: 11 * time.Minute},
		"Save loses its responses":   {lostResponses: 7},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				db := &sharedStore{readOnlyUntil: time.Now().Add(c.readOnly), lostResponses: c.lostResponses}
				e.Write("tea", "cake")
				handOffAndCommit(e, db, "biller-a", c.committerDelay)
				e.RequireCommitted("bills", "tea", "cake")
				require.Empty(t, db.texts.pending)
			})
		})
	}
}

func TestHandOffWorkerOutlastsItsCommitter(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		db := new(sharedStore)
		e.Write("tea", "cake")
		handOffAndCommit(e, db, "biller-a", 11*time.Minute)
		e.RequireCommitted("bills", "tea", "cake")
		require.Equal(t, []bool{false, true}, db.texts.outcomes, "the first transaction has timed out")
	})
}

// insertOnlyStore rejects a transaction that it has been given before, as a plain INSERT does.
type insertOnlyStore struct {
	*sharedStore

	given []string
}

func (s *insertOnlyStore) Save(ctx context.Context, batchID string, txn txnsession.PreparedTxn) error {
	if slices.Contains(s.given, txn.String()) {
		return errors.New("duplicate key")
	}
	s.given = append(s.given, txn.String())
	return s.sharedStore.Save(ctx, batchID, txn)
}

// docs/recipes/share-hand-off.md requires a save to succeed if the transaction is already there.
// The first Save loses its response, and no committer deletes the transaction.
func TestHandOffWorkerStallsIfSaveRejectsARepeatedTransaction(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		db := &sharedStore{lostResponses: 1}
		e.Write("tea")
		time.AfterFunc(10*time.Second, func() { e.Write("cake") })
		worker := handOffWorker(bubble.IfFollowed[store](isFollowed, db, &insertOnlyStore{sharedStore: db}), "biller-a")
		require.NoError(t, worker(e.Within(time.Minute), e.Client))
		require.Len(t, db.texts.pending, bubble.IfFollowed(isFollowed, 2, 1))
	})
}
