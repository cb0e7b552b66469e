package txnsession_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// takeOverAndAbort is another process that takes an ID over and aborts a transaction.
// Before TV2, the coordinator then reports the same as after a timeout of the old owner.
func (k *kit) takeOverAndAbort(id string) *txnsession.Session {
	k.Helper()
	owner := k.takeOver(id)
	require.NoError(k, owner.Begin(k.Ctx()))
	require.NoError(k, k.writer(owner).write(1, "aborted"))
	require.NoError(k, owner.Abort(k.Ctx()))
	k.AwaitMarkers()
	return owner
}

// The coordinator has rejected all work of the transaction, so the abort that it reports
// cannot be that transaction's timeout.
func TestAbortFindsAnOwnerThatHasAborted(t *testing.T) {
	t.Parallel()
	eachAnd28(t, func(t *testing.T, k *kit) {
		for id, work := range map[string]func(*txnsession.Session) error{
			"produce": func(s *txnsession.Session) error { return k.writer(s).write(0, "fenced") },
			"offsets": func(s *txnsession.Session) error { return k.sendOffsets(k.Ctx(), s) },
		} {
			s := k.begun(id)
			owner := k.takeOverAndAbort(id)
			require.Error(t, work(s))
			err := s.Abort(k.Ctx())
			require.True(t, k.reportsTakeover(err) && txnsession.IsNotCommitted(err), "%s: %v", id, err)
			k.commitNext(owner, "owner's")
		}
		require.Equal(t, []string{"owner's", "owner's"}, k.committed())
	})
}

// A request without a response may have opened the transaction, so the reported abort may
// be its timeout. That proves no fence, but the epoch is unusable either way.
func TestAbortFailsTheSessionIfTheOwnerStaysUnclear(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		if !k.old {
			return // with TV2, the other owner's abort bumps the epoch again
		}
		k.hideTags()
		s := k.begun("id")
		owner := k.takeOverAndAbort("id")
		lost := k.inject(kmsg.AddOffsetsToTxn, faultnet.CutAfter, 1, 0)
		require.True(t, txnsession.IsAbortable(k.sendOffsets(k.Ctx(), s)))
		require.Equal(t, 1, lost.Hits())
		err := s.Abort(k.Ctx())
		require.True(t, txnsession.IsFatal(err) && txnsession.IsNotCommitted(err) && !txnsession.IsFenced(err), "%v", err)
		require.ErrorContains(t, err, "create a new session")
		k.commitNext(owner, "owner's")
	})
}

// Without DescribeTransactions, nothing explains why the coordinator has no transaction to
// abort. The next Begin reinitializes the session.
func TestAbortOfARejectedTransactionOnOldKafka(t *testing.T) {
	onOldKafka(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		denied := k.inject(kmsg.AddOffsetsToTxn, faultnet.Answer, 1, kerr.GroupAuthorizationFailed.Code)
		rejected := k.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.InvalidTxnState.Code)
		require.True(t, txnsession.IsAbortable(k.sendOffsets(k.Ctx(), s)))
		require.NoError(t, s.Abort(k.Ctx()))
		require.Equal(t, []int{1, 1}, []int{denied.Hits(), rejected.Hits()})
		k.commitNext(s, "r")
		require.Equal(t, 2, k.Requests(kmsg.InitProducerID))
	})
}
