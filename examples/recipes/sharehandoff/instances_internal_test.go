package main

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// worker returns the recipe's worker as a service.
func worker(db store, name string) bubble.Service {
	return func(ctx context.Context, nc *netclient.Client) error {
		committer, err := txnsession.NewCommitter(nc)
		if err != nil {
			return err
		}
		return runWorker(ctx, nc, committer, db, name, billOrder)
	}
}

func newCommitter(e *bubble.Env) *txnsession.Committer {
	committer, err := txnsession.NewCommitter(e.Client)
	require.NoError(e.T, err)
	return committer
}

// requireWritten checks the bills that a consumer without read_committed sees.
func requireWritten(e *bubble.Env, want ...string) {
	e.T.Helper()
	written, err := readback.All(e.T.Context(), e.Cluster.Opts(), "bills")
	require.NoError(e.T, err)
	require.ElementsMatch(e.T, want, testkit.Values(written), "committed, prepared and aborted bills")
}

func TestSuccessorOfAKilledWorkerBillsAgainOnlyWhatWasNotSaved(t *testing.T) {
	inProduce := txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.CutAfter, Times: -1}
	whilePoolWaits := txntest.Fault{Key: int16(kmsg.DescribeTransactions), Node: txntest.AnyNode, Action: txntest.Delay, Delay: time.Millisecond, Times: -1}
	for name, c := range map[string]struct {
		killed    txntest.Fault
		saved     int
		successor string
		written   []string
	}{
		"before save":              {inProduce, 0, "biller", []string{"tea", "tea", "cake"}},
		"after save":               {whilePoolWaits, 1, "biller", []string{"tea", "cake"}},
		"after save, another name": {whilePoolWaits, 1, "other", []string{"tea", "cake"}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				db := store(t.TempDir())
				require.NoError(t, worker(db, "first")(e.Within(5*time.Second), e.Client)) // or the fault would hit the group's set-up
				e.Write("tea")
				e.KillAt(e.Cluster.Inject(c.killed), worker(db, "biller"))
				requirePending(t, db, c.saved)
				e.RequireCommitted("bills")

				e.Write("cake")
				ctx, committer := e.Within(2*time.Minute), newCommitter(e)
				var running sync.WaitGroup
				defer running.Wait()
				running.Go(func() {
					<-time.After(time.Second) // so that the successor starts first
					runCommitter(ctx, committer, db)
				})
				require.NoError(t, worker(db, c.successor)(ctx, e.Client))
				e.RequireCommitted("bills", "tea", "cake")
				requireWritten(e, c.written...)
				requirePending(t, db, 0)
			})
		})
	}
}

func TestRestartsDuringAnOutageLoseNoOrder(t *testing.T) {
	for name, c := range map[string]struct {
		restarts int
		limit    string // empty for Kafka's default of 5
	}{
		"left running":            {},
		"five restarts":           {restarts: 5},
		"five restarts, limit 10": {restarts: 5, limit: "10"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				if c.limit != "" {
					settings := map[string]string{"share.delivery.count.limit": c.limit}
					require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), e.Client, "shared-billing", settings))
				}
				db := storeDownFor(t, 70*time.Second)
				run := worker(db, "biller")
				e.Write("tea")
				for range c.restarts {
					require.NoError(t, run(e.Within(10*time.Second), e.Client))
				}
				require.NoError(t, run(e.Within(2*time.Minute), e.Client))
				commitSaved(t.Context(), newCommitter(e), db)
				e.RequireOpen()
				e.RequireCommitted("bills", "tea")
			})
		})
	}
}
