package e2e_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
)

// A session that is closed while its transaction is prepared, and one that was
// resumed and closed again, leave the transaction as it is: no EndTxn is sent
// and the coordinator still has it open. A third can then commit it.
func TestCloseLeavesWhatIsPrepared(t *testing.T) {
	kafkatest.Needs(t, kafkatest.DescribeTransactions)
	k := onKafka(t, kafkatest.Latest(), 1)
	nc := k.Client()
	s := k.ready(nc)
	p := k.producer(s)
	k.open(s, p, "prepared")
	txn, err := s.Prepare(k.Ctx())
	require.NoError(t, err)
	stillOpen := func() {
		t.Helper()
		require.Zero(t, k.Requests(kmsg.EndTxn))
		got := k.describe(txn.TransactionalID)
		require.Equal(t, "Ongoing", got.State)
		require.Equal(t, txn.ProducerID, got.ProducerID)
		require.Equal(t, txn.ProducerEpoch, got.Epoch)
	}

	sent := k.Net.Requests(-1)
	require.NoError(t, s.Close(k.Ctx()))
	require.NoError(t, p.Close(k.Ctx()))
	require.Equal(t, txnsession.StateClosed, s.State())
	require.Equal(t, sent, k.Net.Requests(-1), "Close sends nothing")
	stillOpen()

	resumed, err := txnsession.ResumePrepared(nc, txn)
	require.NoError(t, err)
	require.NoError(t, resumed.Close(k.Ctx()))
	require.ErrorIs(t, resumed.Commit(k.Ctx()), txnsession.ErrClosed)
	require.Equal(t, sent, k.Net.Requests(-1))
	stillOpen()

	// It does so after Outcome too.
	queried, err := txnsession.ResumePrepared(nc, txn)
	require.NoError(t, err)
	out, err := queried.Outcome(k.Ctx())
	require.NoError(t, err)
	require.Equal(t, txnsession.Open, out.Verdict, out.Evidence.Text)
	require.NoError(t, queried.Close(k.Ctx()))
	stillOpen()
	require.Empty(t, k.Committed())

	third, err := txnsession.ResumePrepared(nc, txn)
	require.NoError(t, err)
	require.NoError(t, third.Commit(k.Ctx()))
	require.Equal(t, 1, k.Requests(kmsg.EndTxn))
	require.Equal(t, []string{"prepared"}, testkit.Values(k.Committed()))
}
