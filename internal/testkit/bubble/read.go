package bubble

import (
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txnsession"
)

// Committed returns the values of a topic that a read_committed consumer sees.
func (e *Env) Committed(topic string) []string {
	e.T.Helper()
	records, err := e.Cluster.ReadCommitted(e.T.Context(), topic)
	require.NoError(e.T, err)
	return testkit.Values(records)
}

// RequireCommitted checks the committed values of a topic, in any order.
func (e *Env) RequireCommitted(topic string, want ...string) {
	e.T.Helper()
	require.ElementsMatch(e.T, want, e.Committed(topic), "committed records in %s", topic)
}

// RequireOrders checks the committed values of orders and their order. Spaces separate the values.
func (e *Env) RequireOrders(want string) {
	e.T.Helper()
	require.Equal(e.T, want, strings.Join(e.Committed("orders"), " "))
}

// RequireOpen checks which transactional IDs have an open transaction.
func (e *Env) RequireOpen(want ...string) {
	e.T.Helper()
	committer, err := txnsession.NewCommitter(e.Client)
	require.NoError(e.T, err)
	open, err := committer.Leftovers(e.T.Context(), "")
	require.NoError(e.T, err)
	var got []string
	for _, txn := range open {
		got = append(got, txn.TransactionalID)
	}
	require.Equal(e.T, want, got, "open transactions")
}
