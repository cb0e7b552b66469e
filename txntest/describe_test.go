package txntest_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// listed returns the IDs that all nodes list, with their states.
func listed(t *testing.T, c *txntest.Cluster, states []string, pids ...int64) map[string]string {
	t.Helper()
	all := make(map[string]string)
	for node := range c.ListenAddrs() {
		req := kmsg.NewPtrListTransactionsRequest()
		req.StateFilters, req.ProducerIDFilters = states, pids
		resp := rawOn(t, c.Opts(), node, "", "t").call(req).(*kmsg.ListTransactionsResponse)
		require.Zero(t, resp.ErrorCode)
		for _, s := range resp.TransactionStates {
			require.NotContains(t, all, s.TransactionalID, "each is its coordinator's alone")
			all[s.TransactionalID] = s.TransactionState
		}
		unknown := slices.DeleteFunc(slices.Clone(states), func(s string) bool { return s != "NoSuchState" })
		require.ElementsMatch(t, unknown, resp.UnknownStateFilters)
	}
	return all
}

func TestListTransactions(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.SeedTopics(1, "t"))
	raws := make(map[string]*raw)
	owners := make(map[string]owner)
	for i, id := range []string{"empty", "ongoing", "committed", "aborted", "stalled"} {
		require.NoError(t, c.MoveCoordinator(id, int32(i%3)))
		r := newRaw(t, c, id)
		r.node = i % 3
		raws[id], owners[id] = r, r.init()
		if id != "empty" {
			require.NoError(t, c.MoveLeader("t", 0, int32(r.node)))
			r.work(owners[id], 0, id, 5)
		}
	}
	for id, commit := range map[string]bool{"committed": true, "aborted": false} {
		code, _ := raws[id].endTxn(owners[id], commit, 5)
		require.Zero(t, code)
	}
	resume := c.StallMarkers()
	defer resume()
	code, _ := raws["stalled"].endTxn(owners["stalled"], true, 5)
	require.Zero(t, code)

	want := map[string]string{
		"empty": "Empty", "ongoing": "Ongoing", "committed": "CompleteCommit", "aborted": "CompleteAbort", "stalled": "PrepareCommit",
	}
	require.Equal(t, want, listed(t, c, nil))
	require.Equal(t, map[string]string{"stalled": "PrepareCommit", "ongoing": "Ongoing"},
		listed(t, c, []string{"PrepareCommit", "Ongoing", "NoSuchState"}))
	require.Equal(t, map[string]string{"aborted": "CompleteAbort"}, listed(t, c, nil, owners["aborted"].id))
}

// The durations are those of the clock that Advance moves.
func TestListTransactionsByDuration(t *testing.T) {
	t.Parallel()
	c := oneNode(t)
	long := func(than time.Duration) (ids []string) {
		req := kmsg.NewPtrListTransactionsRequest()
		req.DurationFilterMillis = than.Milliseconds()
		resp := newRaw(t, c, "looker").call(req).(*kmsg.ListTransactionsResponse)
		require.Zero(t, resp.ErrorCode)
		for _, s := range resp.TransactionStates {
			ids = append(ids, s.TransactionalID)
		}
		return ids
	}
	for i, id := range []string{"old", "young"} {
		r := newRaw(t, c, id)
		r.timeout = 10 * time.Minute
		r.work(r.init(), 0, id, 5)
		c.Advance(time.Duration(2-i) * time.Minute)
	}
	newRaw(t, c, "idle").init()
	require.ElementsMatch(t, []string{"old", "young"}, long(30*time.Second))
	require.Equal(t, []string{"old"}, long(2*time.Minute))
	require.Empty(t, long(4*time.Minute))
}
