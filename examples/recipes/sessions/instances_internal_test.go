package sessions

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// workers are the two workers on a share group. Neither can finish an order while db is read-only. The bills of the
// hand-off worker stay in db until the test commits them.
var workers = map[string]func(db *sharedStore, name string) bubble.Service{
	"share worker": func(db *sharedStore, id string) bubble.Service {
		return func(ctx context.Context, nc *netclient.Client) error {
			return runWorker(ctx, nc, id, billAfter(db.checkWritable))
		}
	},
	"hand-off worker": func(db *sharedStore, name string) bubble.Service { return handOffWorker(db, name) },
}

// docs/recipes/share-worker.md and share-hand-off.md advise giving each worker its own name.
func TestSecondWorkerFencesTheFirstUnlessItHasItsOwnID(t *testing.T) {
	for name, worker := range workers {
		t.Run(name, func(t *testing.T) {
			bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
				db := new(sharedStore)
				var second sync.WaitGroup
				defer second.Wait()
				second.Go(func() {
					time.Sleep(5 * time.Second) // the bubble's clock
					assert.NoError(t, worker(db, bubble.IfFollowed(isFollowed, "biller-b", "biller-a"))(e.Within(5*time.Second), e.Client))
					e.Write("tea")
				})
				err := worker(db, "biller-a")(e.Within(time.Minute), e.Client)
				require.Equal(t, isFollowed, err == nil, "%v", err)
				require.Equal(t, !isFollowed, txnsession.IsFenced(err), "%v", err)
				require.NoError(t, commitStored(t.Context(), e.Client, db))
				require.NotContains(t, db.texts.outcomes, false, "the worker has saved an aborted transaction")
				e.RequireCommitted("bills", bubble.IfFollowed(isFollowed, []string{"tea"}, nil)...)
			})
		})
	}
}

// docs/recipes/share-worker.md and share-hand-off.md advise leaving the workers running during an outage.
func TestRestartsDuringAnOutageDropOrdersAtTheDeliveryLimit(t *testing.T) {
	for workerName, worker := range workers {
		for name, c := range map[string]struct {
			restarts int
			limit    string // empty for Kafka's default of 5
			billed   []string
		}{
			"left running":            {billed: []string{"tea"}},
			"five restarts":           {restarts: 5},
			"five restarts, limit 10": {restarts: 5, limit: "10", billed: []string{"tea"}},
		} {
			t.Run(workerName+", "+name, func(t *testing.T) {
				bubble.Run(t, func(t *testing.T, e *bubble.Env) {
					if c.limit != "" {
						settings := map[string]string{"share.delivery.count.limit": c.limit}
						require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), e.Client, "shared-billing", settings))
					}
					db := &sharedStore{readOnlyUntil: time.Now().Add(70 * time.Second)}
					run := worker(db, "biller-a")
					e.Write("tea")
					for range c.restarts {
						require.NoError(t, run(e.Within(10*time.Second), e.Client))
					}
					require.NoError(t, run(e.Within(2*time.Minute), e.Client))
					require.NoError(t, commitStored(t.Context(), e.Client, db))
					e.RequireCommitted("bills", c.billed...)
				})
			})
		}
	}
}

// docs/recipes/share-worker.md advises keeping the name, and thus the ID, across restarts.
func TestShareWorkerAbortsItsPredecessorsTransactionOnlyWithTheSameID(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.Write("tea")
		e.KillAt(e.Cut(kmsg.EndTxn, txntest.CutBefore), shareWorker)
		require.NoError(t, runWorker(e.Within(5*time.Second), e.Client, bubble.IfFollowed(isFollowed, "biller-0", "biller-1"), billOrder))
		e.RequireOpen(bubble.IfFollowed(isFollowed, nil, []string{"biller-0"})...)
	})
}
