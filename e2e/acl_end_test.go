package e2e_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
)

// The user loses the ACL on the transactional ID while a transaction is open. Commit and
// Abort fail, and no record is visible. Once the ACL is restored, the session can abort and
// continue.
func TestACLRevokedDuringATransaction(t *testing.T) {
	t.Parallel()
	l := newLoop(t)
	l.allow(l.txn, l.write)
	s := l.Session(l.securedClient(l.user), l.txn.name)
	require.NoError(t, s.Initialize(l.Ctx()))
	p := l.producer(s)
	l.open(s, p, "before")
	l.revoke(l.txn)

	err := s.Commit(l.Ctx())
	require.ErrorIs(t, err, kerr.TransactionalIDAuthorizationFailed)
	require.ErrorContains(t, err, l.txn.missing())
	require.True(t, txnsession.IsNotCommitted(err), "%v", err)
	require.Equal(t, txnsession.StateAbortableError, s.State())
	err = s.Abort(l.Ctx())
	require.ErrorIs(t, err, kerr.TransactionalIDAuthorizationFailed)
	require.True(t, txnsession.IsNotCommitted(err), "%v", err)
	require.Equal(t, "Ongoing", l.describe(l.txn.name).State)

	l.allow(l.txn)
	require.NoError(t, s.Abort(l.Ctx()))
	l.open(s, p, "after")
	require.NoError(t, s.Commit(l.Ctx()))
	require.Equal(t, []string{"after"}, testkit.Values(l.Committed()))
}

// A committer needs WRITE on the transactional ID and no other ACL. Without it, Commit
// fails with the broker's error and can be called again.
func TestACommitterNeedsOneACL(t *testing.T) {
	t.Parallel()
	tv0 := kafkatest.Secured()
	tv0.TransactionVersion = 0
	for name, spec := range map[string]kafkatest.Spec{"TV2": kafkatest.Secured(), "TV0": tv0} {
		t.Run(name, func(t *testing.T) {
			l := newLoopOn(t, spec)
			writer := l.Session(l.securedClient(kafkatest.SuperUser), l.txn.name)
			require.NoError(t, writer.Initialize(l.Ctx()))
			l.open(writer, l.producer(writer), "prepared")
			txn, err := writer.Prepare(l.Ctx())
			require.NoError(t, err)

			c, err := txnsession.ResumePrepared(l.securedClient(l.user), txn)
			require.NoError(t, err)
			err = c.Commit(l.Ctx())
			require.ErrorIs(t, err, kerr.TransactionalIDAuthorizationFailed)
			require.ErrorContains(t, err, l.txn.missing())
			require.False(t, txnsession.IsNotCommitted(err), "another may commit it: %v", err)
			require.Empty(t, l.Committed())

			// DescribeTransactions leaves the witness's topic out for this user.
			l.allow(l.txn)
			require.NoError(t, c.Commit(l.Ctx()))
			require.Equal(t, 1, l.Requests(kmsg.EndTxn), "the rejected call found no coordinator")
			require.Equal(t, []string{"prepared"}, testkit.Values(l.Committed()))
			require.NoError(t, writer.Commit(l.Ctx()))
			require.NoError(t, writer.Close(l.Ctx()))
		})
	}
}

// Outcome needs DESCRIBE on the transactional ID, and READ on the witness's topic when the
// coordinator has forgotten the transaction. Without them it returns Unknown and the reason.
func TestOutcomeReportsTheMissingACL(t *testing.T) {
	t.Parallel()
	l := newLoop(t)
	writer := l.Session(l.securedClient(kafkatest.SuperUser), l.txn.name)
	require.NoError(t, writer.Initialize(l.Ctx()))
	l.open(writer, l.producer(writer), "v")
	txn, err := writer.Prepare(l.Ctx())
	require.NoError(t, err)
	s, err := txnsession.ResumePrepared(l.securedClient(l.user), txn)
	require.NoError(t, err)
	requireOutcome := func(want txnsession.Verdict, because ...*kerr.Error) {
		t.Helper()
		out, err := s.Outcome(l.Ctx())
		require.NoError(t, err)
		require.Equal(t, want, out.Verdict, out.Evidence.Text)
		for _, e := range because {
			require.Contains(t, out.Evidence.Text, e.Message)
		}
	}
	read := acl{kmsg.ACLResourceTypeTopic, l.Topic, kmsg.ACLOperationRead}

	requireOutcome(txnsession.Unknown, kerr.TransactionalIDAuthorizationFailed, kerr.TopicAuthorizationFailed)
	l.allow(read.describe()) // DESCRIBE on the topic is not enough
	requireOutcome(txnsession.Unknown, kerr.TransactionalIDAuthorizationFailed, kerr.TopicAuthorizationFailed)
	l.allow(l.txn.describe())
	requireOutcome(txnsession.Open)
	require.NoError(t, writer.Commit(l.Ctx()))
	requireOutcome(txnsession.Committed)

	// The next owner of the ID makes the coordinator forget.
	require.NoError(t, writer.Initialize(l.Ctx()))
	requireOutcome(txnsession.Unknown, kerr.TopicAuthorizationFailed)
	l.allow(read)
	requireOutcome(txnsession.Committed)
	l.revoke(l.txn.describe())
	requireOutcome(txnsession.Committed)
}
