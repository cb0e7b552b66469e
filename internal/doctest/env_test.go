package doctest_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// env is an embedded cluster and a client for running a page's snippets.
type env struct {
	t       *testing.T
	cluster *txntest.Cluster
	nc      *netclient.Client
}

// withCluster runs test in a synctest bubble, where timeouts take no real time.
func withCluster(t *testing.T, test func(*testing.T, *env), opts ...txntest.Opt) {
	synctest.Test(t, func(t *testing.T) {
		topics := txntest.SeedTopics(1, "orders", "payments", "bills", "bad-orders", "invoices", "orders-unreadable")
		cluster := txntest.NewCluster(t, append(opts, txntest.InMemory(), topics)...)
		nc, err := cluster.NewClient()
		require.NoError(t, err)
		t.Cleanup(nc.Close)
		test(t, &env{t, cluster, nc})
	})
}

// timeout returns a context that is done after d.
func (e *env) timeout(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(e.t.Context(), d)
	e.t.Cleanup(cancel)
	return ctx
}

func (e *env) newSession(id string, opts ...txnsession.Opt) *txnsession.Session {
	session, err := txnsession.New(e.nc, id, opts...)
	require.NoError(e.t, err)
	e.t.Cleanup(func() { _ = session.Close(e.t.Context()) }) // fails if the test fenced it
	return session
}

func (e *env) initialized(id string, opts ...txnsession.Opt) *txnsession.Session {
	session := e.newSession(id, opts...)
	require.NoError(e.t, session.Initialize(e.t.Context()))
	return session
}

// begin opens a transaction, writes values to "orders" and returns the producer.
func (e *env) begin(session *txnsession.Session, values ...string) *producer.Producer {
	p, err := producer.For(session, kgo.DefaultProduceTopic("orders"))
	require.NoError(e.t, err)
	require.NoError(e.t, session.Begin(e.t.Context()))
	for _, v := range values {
		require.NoError(e.t, p.ProduceSync(e.t.Context(), kgo.StringRecord(v)).FirstErr())
	}
	return p
}

// write commits values to "orders".
func (e *env) write(values ...string) {
	session := e.initialized("input")
	e.begin(session, values...)
	require.NoError(e.t, session.Commit(e.t.Context()))
}

// requireCommitted checks the values that a read_committed consumer sees.
func (e *env) requireCommitted(topic string, want ...string) {
	e.t.Helper()
	records, err := e.cluster.ReadCommitted(e.t.Context(), topic)
	require.NoError(e.t, err)
	var got []string
	for _, r := range records {
		got = append(got, string(r.Value))
	}
	require.ElementsMatch(e.t, want, got, "committed records in %s", topic)
}

// requireOpen checks which transactional IDs have an open transaction.
func (e *env) requireOpen(want ...string) {
	e.t.Helper()
	committer, err := txnsession.NewCommitter(e.nc)
	require.NoError(e.t, err)
	open, err := committer.Leftovers(e.t.Context(), "")
	require.NoError(e.t, err)
	var got []string
	for _, txn := range open {
		got = append(got, txn.TransactionalID)
	}
	require.Equal(e.t, want, got, "open transactions")
}
