package shareconsumer_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faulttable"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// registered reports whether the coordinator has the share group in the ID's
// transaction.
func (k *kit) registered(id string) bool {
	k.Helper()
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{id}
	resp, err := req.RequestWith(k.Ctx(), k.raw)
	require.NoError(k, err)
	require.NoError(k, kerr.ErrorForCode(resp.TransactionStates[0].ErrorCode))
	for _, rt := range resp.TransactionStates[0].Topics {
		if rt.Topic == "__share_group_state" {
			return true
		}
	}
	return false
}

// The leader fails to register the group's state with the transaction's coordinator. The
// transaction becomes abortable, and nothing is staged: the coordinator does not have the
// group's state, and the records can be renewed.
func TestFaultTableOfRegistrations(t *testing.T) {
	t.Parallel()
	for _, code := range []*kerr.Error{kerr.CoordinatorNotAvailable, kerr.NotCoordinator} {
		for _, later := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, later %t", code.Message, later), func(t *testing.T) {
				modes(t, func(k *kit) {
					c, s, recs := k.begun(4)
					before := recs[:0]
					if later {
						before, recs = recs[:2], recs[2:]
						k.stage(c, s, before...)
						require.True(k, k.registered(s.TransactionalID()))
					}
					k.emb.RefuseRegistrations(code.Code, 1)
					err := c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...)
					require.ErrorIs(k, err, code)
					require.Equal(k, abortable|notCommitted, faulttable.FactsOf(err), err)
					require.Equal(k, txnsession.StateAbortableError, s.State())
					var e *txnsession.Error
					require.ErrorAs(k, err, &e)
					require.False(k, e.MaybeSent, "the broker responded")
					require.Equal(k, later, k.registered(s.TransactionalID()), "nothing is registered by it")
					k.abortable(c, s, append(before, recs...), err)
				})
			})
		}
	}
}

// As TestFaultTableOfRegistrations, for an application that calls Session.AddShareAcks.
func TestFaultTableOfRegistrationsAfterAdd(t *testing.T) {
	t.Parallel()
	for _, code := range []*kerr.Error{kerr.CoordinatorNotAvailable, kerr.NotCoordinator} {
		t.Run(code.Message, func(t *testing.T) {
			modes(t, func(k *kit) {
				c, s, recs := k.begun(2)
				k.emb.RefuseRegistrations(code.Code, 1)
				err := s.AddShareAcks(k.Ctx(), c.GroupMetadata(), rangesOf(recs))
				require.ErrorIs(k, err, code)
				require.Equal(k, abortable|notCommitted, faulttable.FactsOf(err), err)
				require.NoError(k, c.Renew(k.Ctx(), recs...), "nothing is staged")
				require.NoError(k, s.Abort(k.Ctx()))
				require.NoError(k, c.Renew(k.Ctx(), recs...))

				require.NoError(k, s.Begin(k.Ctx()))
				require.NoError(k, s.AddShareAcks(k.Ctx(), c.GroupMetadata(), rangesOf(recs[:1])))
				require.ErrorIs(k, c.Renew(k.Ctx(), recs[0]), kerr.InvalidRecordState, "it is staged")
				require.NoError(k, s.Commit(k.Ctx()))
				recs[1].Ack(kgo.AckAccept)
				k.flush(c)
			})
		})
	}
}
