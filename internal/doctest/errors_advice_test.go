package doctest_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// These tests follow the advice under "Predicates" in docs/errors.md, which the comments of Commit and Abort give too.

// retryAdvice is a row of the table under "When to retry a call".
type retryAdvice string

const (
	stayClosed          retryAdvice = "do not retry: closed"
	makeAllowedCall     retryAdvice = "do not retry: make an allowed call"
	retryWithNewContext retryAdvice = "retry with a new context"
	fixTheCause         retryAdvice = "fix the cause"
)

// retryAdviceFor returns the first row that err matches. ctx is the context of the failed call.
func retryAdviceFor(t *testing.T, ctx context.Context, err error) retryAdvice {
	require.Contains(t, []string{"none", "`NeverSent`"}, predicatesCell(err), "the table does not apply to %v", err)
	switch {
	case errors.Is(err, txnsession.ErrClosed):
		return stayClosed
	case errors.Is(err, txnsession.ErrState):
		return makeAllowedCall
	case errors.Is(err, context.Cause(ctx)):
		return retryWithNewContext
	}
	return fixTheCause
}

func (e *env) verdict(session *txnsession.Session) txnsession.Verdict {
	outcome, err := session.Outcome(e.t.Context())
	require.NoError(e.t, err)
	return outcome.Verdict
}

func TestCommitThatOnlyItsContextStoppedIsRetried(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.openSession()
		ctx := situation{isCanceled: true}.context(e)
		require.Equal(t, retryWithNewContext, retryAdviceFor(t, ctx, session.Commit(ctx)))
		require.NoError(t, session.Commit(t.Context()))
		e.requireCommitted("orders", "tea")
	})
}

func TestCommitOfAClosedSessionIsNotRetried(t *testing.T) {
	for name, events := range map[string][]sessionEvent{
		"committed": {succeed(callCommit), closeSession},
		"aborted":   {closeSession},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				session := after((*env).openSession, events...)(e)
				ctx := situation{isCanceled: true}.context(e)
				require.Equal(t, stayClosed, retryAdviceFor(t, ctx, session.Commit(ctx)))
				require.ErrorIs(t, session.Commit(t.Context()), txnsession.ErrClosed, "a new context does not help")
				if e.verdict(session) == txnsession.Aborted {
					e.write("tea")
				}
				e.requireCommitted("orders", "tea")
			})
		})
	}
}

func TestRejectedCommitIsFollowedByAnAllowedCall(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := after((*env).openSession, interruptSendOffsets)(e)
		err := session.Commit(t.Context())
		require.Equal(t, makeAllowedCall, retryAdviceFor(t, t.Context(), err))
		require.ErrorIs(t, session.Commit(t.Context()), txnsession.ErrState, "a retry does not help")

		rejection, ok := errors.AsType[*txnsession.Error](err)
		require.True(t, ok)
		require.Contains(t, rejection.Allowed, "Abort")
		require.NoError(t, session.Abort(t.Context()))
		e.write("tea")
		e.requireCommitted("orders", "tea")
	})
}

func TestErrorWithoutAPredicateLastsUntilItsCauseIsFixed(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.newSession("orders-0")
		missingACL := e.cluster.Inject(txntest.Fault{
			Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Times: -1,
			Action: txntest.Answer, Code: kerr.TransactionalIDAuthorizationFailed.Code,
		})
		require.Equal(t, fixTheCause, retryAdviceFor(t, t.Context(), session.Initialize(t.Context())))
		require.Error(t, session.Initialize(t.Context()), "a retry does not help")
		require.Equal(t, 2, missingACL.Hits())

		missingACL.Remove()
		require.NoError(t, session.Initialize(t.Context()))
	})
}

func TestWorkIsRedoneOnlyIfAbortRulesOutACommit(t *testing.T) {
	for name, s := range map[string]situation{
		"abort succeeds":       {arrange: (*env).openSession},
		"abort is canceled":    {arrange: (*env).openSession, isCanceled: true},
		"commit is unresolved": {arrange: after((*env).openSession, loseResponse(callCommit))},
		"commit is running":    {arrange: after((*env).openSession, startCommit)},
		"committed elsewhere":  {arrange: (*env).sessionCommittedElsewhere},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				session := s.arrange(e)
				err := s.call(e, session, callAbort)
				mayRedo := err == nil || txnsession.IsNotCommitted(err)
				if mayRedo {
					e.begin(session, "tea")
					require.NoError(t, session.Commit(t.Context()))
				}
				e.requireCommitted("orders", "tea")
			})
		})
	}
}

func TestStateChoosesTheCallAfterAnUnknownOutcome(t *testing.T) {
	for name, c := range map[string]struct {
		events   []sessionEvent
		rejected sessionCall
		want     txnsession.Verdict
	}{
		"committing": {[]sessionEvent{loseResponse(callCommit)}, callAbort, txnsession.Committed},
		"aborting":   {[]sessionEvent{loseResponse(callAbort)}, callCommit, txnsession.Aborted},
		"closed":     {[]sessionEvent{loseResponse(callCommit), closeSession}, callCommit, txnsession.Committed},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				session := after((*env).openSession, c.events...)(e)
				err := c.rejected.run(session, t.Context())
				require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
				err = c.rejected.run(session, t.Context())
				require.True(t, txnsession.IsOutcomeUnknown(err), "repeating the rejected call does not help: %v", err)

				switch session.State() {
				case txnsession.StateCommitting:
					require.NoError(t, session.Commit(t.Context()))
				case txnsession.StateAborting:
					require.NoError(t, session.Abort(t.Context()))
				default:
					require.ErrorIs(t, err, txnsession.ErrClosed)
				}
				require.Equal(t, c.want, e.verdict(session))
			})
		})
	}
}
