package txnsession_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// An error that a participant builds is classified by the broker's code. Without a code,
// it is classified by its state.
func TestPredicatesOfAParticipantsError(t *testing.T) {
	for want, err := range map[[3]bool]error{ // abortable, fatal, fenced
		{true, false, false}:  &txnsession.Error{Op: "produce", Err: kerr.OutOfOrderSequenceNumber},
		{false, true, false}:  &txnsession.Error{Op: "produce", Err: kerr.InvalidProducerIDMapping},
		{false, true, true}:   &txnsession.Error{Op: "produce", Err: kerr.ProducerFenced},
		{false, false, false}: &txnsession.Error{Op: "produce", State: txnsession.StateInTransaction, Err: kgo.ErrRecordTimeout},
	} {
		require.Equal(t, want, [3]bool{txnsession.IsAbortable(err), txnsession.IsFatal(err), txnsession.IsFenced(err)}, "%v", err)
	}
	lost := &txnsession.Error{Op: "produce", State: txnsession.StateAbortableError, Err: kgo.ErrRecordTimeout}
	require.True(t, txnsession.IsAbortable(lost))
	lost.State = txnsession.StateFatalError
	require.True(t, txnsession.IsFatal(lost))
	for _, is := range []func(error) bool{
		txnsession.IsNotCommitted, txnsession.IsOutcomeUnknown, txnsession.IsAbortable, txnsession.IsFatal, txnsession.IsFenced, txnsession.NeverSent,
	} {
		require.False(t, is(nil))
		require.False(t, is(errBoom))
		require.False(t, is(fmt.Errorf("wrapped: %w", (*txnsession.Error)(nil))))
	}
}

// Each text can be acted on by somebody who has only the log. It names its subject, and says
// nothing twice.
func TestErrorsInTheLog(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		ctx := k.Ctx()
		is := func(want string, err error) {
			t.Helper()
			require.EqualError(t, err, want)
		}
		_, err := txnsession.New(k.nc, "orders-0", nil)
		is("txnsession: new: an option is nil", err)
		_, err = txnsession.ParsePreparedState("orders-0", "x:3")
		is(`txnsession: parse: invalid text form of a prepared transaction: "x:3" should be a producer ID and an epoch, such as 4711:3: "x" is not a 64-bit integer`, err)
		_, err = txnsession.ResumePrepared(k.nc, txnsession.PreparedTxn{})
		is("txnsession: resume: nothing is prepared: the PreparedTxn is empty", err)

		k.inject(kmsg.InitProducerID, faultnet.Answer, 1, kerr.TransactionalIDAuthorizationFailed.Code)
		is(`txnsession: initialize: "two\nlines": missing WRITE ACL on the transactional ID: `+
			`TRANSACTIONAL_ID_AUTHORIZATION_FAILED: Transactional ID authorization failed; the session is uninitialized; allowed calls: Initialize, InitializeKeepPrepared, Outcome, Close`,
			k.session("two\nlines").Initialize(ctx))

		s := k.begun("orders-0")
		k.inject(kmsg.TxnOffsetCommit, faultnet.Answer, 1, kerr.TopicAuthorizationFailed.Code)
		const denied = `offsets of group "g": missing READ ACL on topic "t": TOPIC_AUTHORIZATION_FAILED: Not authorized to access topics: [Topic authorization failed.]; the session is abortable_error; allowed calls: Initialize, Abort, Outcome, Close`
		is("txnsession: send offsets: the transaction of orders-0 is not committed: "+denied, k.sendOffsets(ctx, s))
		is("txnsession: commit: the transaction of orders-0 is not committed: send offsets: "+denied, s.Commit(ctx))
		require.NoError(t, s.Close(ctx))
		is("txnsession: begin: orders-0: the session is closed; allowed calls: Outcome, Close", s.Begin(ctx))

		s = k.begun("fenced")
		k.takeOver("fenced")
		const fenced = `offsets of group "g": INVALID_PRODUCER_EPOCH: Producer attempted an operation with an old epoch; the session is fatal_error; allowed calls: Outcome, Close`
		for range 2 {
			is("txnsession: send offsets: another session has taken over fenced: "+fenced, k.sendOffsets(ctx, s))
		}
		is("txnsession: commit: another session has taken over fenced: send offsets: "+fenced, s.Commit(ctx))

		s = k.begun("unknown")
		require.NoError(t, k.sendOffsets(ctx, s))
		held := k.inject(kmsg.EndTxn, faultnet.Delay, forever, 0)
		defer held.Remove()
		commitCtx, cancelCommit := context.WithCancelCause(ctx)
		committed := make(chan error, 1)
		go func() { committed <- s.Commit(commitCtx) }()
		require.NoError(t, held.WaitHits(ctx, 1))
		cancelCommit(errors.New("shutting down"))
		const unresolved = "shutting down; the session is committing; allowed calls: Initialize, Commit, Outcome, Close"
		is("txnsession: commit: it is not known whether the transaction of unknown is committed: "+unresolved, <-committed)
		is("txnsession: begin: it is not known whether the transaction of unknown is committed: commit: "+unresolved, s.Begin(ctx))
	})
}
