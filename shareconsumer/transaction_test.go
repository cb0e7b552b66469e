package shareconsumer_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/wire"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// After a commit, both the accepted and the rejected records are done.
func TestTransactionCommits(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.begun(9)
		require.NoError(k, c.AcknowledgeTransactionally(k.Ctx(), s, append(shareconsumer.Accept(recs[:6]...), shareconsumer.Reject(recs[6:]...)...)...))
		require.NoError(k, s.Commit(k.Ctx()))
		k.nothingLeft(c)
	})
}

// After an abort, the next Poll returns the records without a fetch.
func TestTransactionAborts(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.staged(6)
		require.NoError(k, s.Abort(k.Ctx()))
		again := k.poll(c, 6)
		require.Equal(k, values(recs), values(again))
		require.Equal(k, int32(1), again[0].DeliveryCount(), "they were not redelivered")
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, again[:3]...)
		c.MarkAcks(kgo.AckAccept, again[3:]...)
		require.NoError(k, s.Commit(k.Ctx()))
		k.flush(c)
		k.nothingLeft(c)
	})
}

// After an abort, Poll returns the transaction's records in order and before the buffered
// ones, since their locks end earlier.
func TestAbortedComeFirst(t *testing.T) {
	embedded(t, func(k *kit) {
		k.write("a", "b", "c", "d", "e")
		c := k.consumer()
		s := k.session("id-" + k.group)
		recs := k.poll(c, 3)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs[2], recs[0], recs[1])
		require.NoError(k, s.Abort(k.Ctx()))
		var got string
		for _, r := range k.poll(c, 5) {
			got += string(r.Value)
		}
		require.Equal(k, "abcde", got)
	})
}

// After an abort, MarkAcks releases both the records that were in the transaction and those
// that failed to be added.
func TestReleaseAfterAbort(t *testing.T) {
	modes(t, func(k *kit) {
		k.produce(6)
		c := k.consumer(shareconsumer.AutoRenew())
		s := k.session("id-" + k.group)
		recs := k.poll(c, 6)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs[:3]...)
		err := c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(append(recs[3:], recs[0], recs[0])...)...)
		require.ErrorIs(k, err, shareconsumer.ErrNotHeld)
		require.NoError(k, s.Abort(k.Ctx()))
		c.MarkAcks(kgo.AckRelease, recs...)
		k.flush(c)
		again := k.poll(c, 6)
		require.Equal(k, values(recs), values(again))
		for _, r := range again {
			require.Equal(k, int32(2), r.DeliveryCount())
		}
	})
}

// With ReleaseOnAbort, an abort releases the records.
func TestReleaseOnAbort(t *testing.T) {
	modes(t, func(k *kit) {
		k.produce(3)
		c := k.consumer(shareconsumer.ReleaseOnAbort())
		s := k.session("id-" + k.group)
		recs := k.poll(c, 3)
		require.NoError(k, s.Begin(k.Ctx()))
		k.stage(c, s, recs...)
		require.NoError(k, s.Abort(k.Ctx()))
		k.flush(c)
		again := k.poll(c, 3)
		require.Equal(k, int32(2), again[0].DeliveryCount())
	})
}

// The cluster does not support acknowledgements in transactions. Nothing is sent, and the
// transaction can only be aborted.
func TestTransactionUnsupported(t *testing.T) {
	each(t, func(k *kit) {
		c, s, recs := k.begun(1)
		err := c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...)
		require.ErrorIs(k, err, shareconsumer.ErrTransactionalAcksUnsupported)
		require.ErrorIs(k, err, kerr.UnsupportedVersion)
		require.Equal(k, txnsession.StateAbortableError, s.State())
		require.Error(k, s.Commit(k.Ctx()))
		require.NoError(k, s.Abort(k.Ctx()))
		require.NoError(k, s.Begin(k.Ctx()))
		require.Zero(k, k.Net.Requests(wire.TxnShareAcknowledgeKey))
		require.Zero(k, k.Net.Requests(wire.AddShareAcksToTxnKey))
		require.Zero(k, k.Net.Requests(93))
		recs[0].Ack(kgo.AckAccept)
		k.flush(c)
	})
}

// Corner case 9 of KIP-1289: one of three brokers is too old.
func TestTransactionUnsupportedByOneNode(t *testing.T) {
	embedded(t, func(k *kit) {
		c, s, recs := k.begun(3)
		err := c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...)
		require.ErrorIs(k, err, shareconsumer.ErrTransactionalAcksUnsupported)
		require.True(k, txnsession.IsAbortable(err), err)
		require.Zero(k, k.Net.Requests(wire.TxnShareAcknowledgeKey)+k.Net.Requests(wire.AddShareAcksToTxnKey))
		require.NoError(k, s.Abort(k.Ctx()))
		c.MarkAcks(kgo.AckAccept, recs...)
		k.flush(c)
	}, txntest.NumBrokers(3), txntest.OldNode(2))
}

// AcknowledgeTransactionally on a closed consumer fails, and the transaction continues.
func TestAcknowledgeAfterClose(t *testing.T) {
	embedded(t, func(k *kit) {
		c, s, recs := k.begun(1)
		require.NoError(k, c.Close(k.Ctx()))
		require.ErrorIs(k, c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...), shareconsumer.ErrClosed)
		require.NoError(k, s.Commit(k.Ctx()))
	})
}

// An application without our consumer uses Session.AddShareAcks (KIP-1310).
func TestAddShareAcks(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.begun(3)
		require.NoError(k, s.AddShareAcks(k.Ctx(), c.GroupMetadata(), rangesOf(recs)))
		require.Equal(k, 1, k.Net.Requests(wire.AddShareAcksToTxnKey), "AddShareAcksToTxn goes to the coordinator")
		_, err := s.Prepare(k.Ctx())
		require.ErrorIs(k, err, txnsession.ErrState)
		require.True(k, txnsession.NeverSent(err))
		require.Equal(k, txnsession.StateInTransaction, s.State(), "the transaction continues")
		allowed := allowed(k, err)
		require.NotContains(k, allowed, "Prepare")
		require.Contains(k, allowed, "Commit")
		require.NoError(k, s.Commit(k.Ctx()))
		k.nothingLeft(c)
	})
}

// Corner case 10 of KIP-1289: a transaction takes only accept and reject. A record that
// it has is in no other transaction and takes no mark.
func TestTransactionTakesOnlyAcceptAndReject(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.begun(3)
		for _, status := range []kgo.AckStatus{0, kgo.AckRelease, kgo.AckRenew} {
			err := c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Ack{Record: recs[0], Status: status})
			require.ErrorIs(k, err, kerr.InvalidRecordState)
		}
		require.Zero(k, k.Net.Requests(wire.TxnShareAcknowledgeKey))
		require.Equal(k, txnsession.StateInTransaction, s.State())
		k.stage(c, s, recs...)
		// Staged once is staged: nobody else may have it, by no way.
		require.ErrorIs(k, c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...), shareconsumer.ErrNotHeld)
		other := k.session("other-" + k.group)
		require.NoError(k, other.Begin(k.Ctx()))
		require.ErrorIs(k, c.AcknowledgeTransactionally(k.Ctx(), other, shareconsumer.Accept(recs...)...), shareconsumer.ErrNotHeld)
		recs[0].Ack(kgo.AckReject)
		rs, err := c.FlushAcks(k.Ctx())
		require.NoError(k, err)
		require.ErrorIs(k, rs.FirstErr(), shareconsumer.ErrNotHeld)
		require.NoError(k, s.Commit(k.Ctx()))
	})
}

// AcknowledgeTransactionally rejects a session on another cluster, and a consumer with
// ImplicitAcks.
func TestTransactionRejectedWithoutRequest(t *testing.T) {
	embedded(t, func(k *kit) {
		c, _, recs := k.begun(1)
		other := inMemoryKit(k.T, txntest.KIP1289(txntest.LocksExpire))
		s := other.session("id")
		require.NoError(k, s.Begin(k.Ctx()))
		err := c.AcknowledgeTransactionally(k.Ctx(), s, shareconsumer.Accept(recs...)...)
		require.ErrorIs(k, err, shareconsumer.ErrOtherCluster)
		require.ErrorIs(k, err, txnsession.ErrOtherCluster)
		require.Equal(k, txnsession.StateInTransaction, s.State())

		implicit := k.consumer(shareconsumer.ImplicitAcks())
		require.ErrorIs(k, implicit.AcknowledgeTransactionally(k.Ctx(), s), shareconsumer.ErrImplicitAcks)
		require.Error(k, c.AcknowledgeTransactionally(k.Ctx(), nil))
	})
}

// An application acknowledges records while Prepare flushes it. Prepare is rejected, since
// such a transaction cannot be prepared, and Commit is still possible.
func TestPrepareRejectsWhatItsFlushStages(t *testing.T) {
	modes(t, func(k *kit) {
		c, s, recs := k.begun(2)
		app := acknowledger(func(ctx context.Context) error {
			return c.AcknowledgeTransactionally(ctx, s, shareconsumer.Accept(recs...)...)
		})
		_, err := s.Enlist(&app, txnsession.PhaseWork)
		require.NoError(k, err)
		_, err = s.Prepare(k.Ctx())
		require.ErrorIs(k, err, txnsession.ErrState)
		require.True(k, txnsession.NeverSent(err), err)
		require.ErrorContains(k, err, "a consumer with a ClaimLog")
		require.NotContains(k, allowed(k, err), "Prepare")
		require.Contains(k, allowed(k, err), "Commit")
		require.Equal(k, txnsession.StateInTransaction, s.State())
		require.NoError(k, s.Commit(k.Ctx()))
	})
}
