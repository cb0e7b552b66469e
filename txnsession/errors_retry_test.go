package txnsession_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// retryRule is a row of the table under "When to retry a call" in docs/reference/errors.md.
type retryRule string

const (
	stayClosed          retryRule = "do not retry: closed"
	makeAllowedCall     retryRule = "do not retry: make an allowed call"
	retryWithNewContext retryRule = "retry with a new context"
	fixTheCause         retryRule = "fix the cause"
)

// retryRuleFor returns the first row that err matches. ctx is the context of the failed call.
func retryRuleFor(t *testing.T, ctx context.Context, err error) retryRule {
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

func TestCommitThatOnlyItsContextStoppedIsRetried(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := openSession(e)
		ctx := situation{isCanceled: true}.context(e)
		require.Equal(t, retryWithNewContext, retryRuleFor(t, ctx, session.Commit(ctx)))
		require.NoError(t, session.Commit(t.Context()))
		e.RequireCommitted("orders", "tea")
	})
}

func TestCommitOfAClosedSessionIsNotRetried(t *testing.T) {
	for name, events := range map[string][]sessionEvent{
		"committed": {succeed(commitCall), closeSession},
		"aborted":   {closeSession},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				session := after(openSession, events...)(e)
				ctx := situation{isCanceled: true}.context(e)
				require.Equal(t, stayClosed, retryRuleFor(t, ctx, session.Commit(ctx)))
				require.ErrorIs(t, session.Commit(t.Context()), txnsession.ErrClosed, "a new context does not help")
				if verdictOf(e, session) == txnsession.Aborted {
					e.Write("tea")
				}
				e.RequireCommitted("orders", "tea")
			})
		})
	}
}

func TestRejectedCommitIsFollowedByAnAllowedCall(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := after(openSession, interruptSendOffsets)(e)
		err := session.Commit(t.Context())
		require.Equal(t, makeAllowedCall, retryRuleFor(t, t.Context(), err))
		require.ErrorIs(t, session.Commit(t.Context()), txnsession.ErrState, "a retry does not help")

		rejection, ok := errors.AsType[*txnsession.Error](err)
		require.True(t, ok)
		require.Contains(t, rejection.Allowed, "Abort")
		require.NoError(t, session.Abort(t.Context()))
		e.Write("tea")
		e.RequireCommitted("orders", "tea")
	})
}

func TestErrorWithoutAPredicateLastsUntilItsCauseIsFixed(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.NewSession("orders-0")
		missingACL := e.Cluster.Inject(txntest.Fault{
			Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Times: -1,
			Action: txntest.Answer, Code: kerr.TransactionalIDAuthorizationFailed.Code,
		})
		require.Equal(t, fixTheCause, retryRuleFor(t, t.Context(), session.Initialize(t.Context())))
		require.Error(t, session.Initialize(t.Context()), "a retry does not help")
		require.Equal(t, 2, missingACL.Hits())

		missingACL.Remove()
		require.NoError(t, session.Initialize(t.Context()))
	})
}

// docs/reference/errors.md advises redoing the work only if Abort returns nil or IsNotCommitted.
func TestWorkIsRedoneOnlyIfAbortRulesOutACommit(t *testing.T) {
	for name, s := range map[string]situation{
		"abort succeeds":       {arrange: openSession},
		"abort is canceled":    {arrange: openSession, isCanceled: true},
		"commit is unresolved": {arrange: after(openSession, loseResponse(commitCall))},
		"commit is running":    {arrange: after(openSession, startCommit)},
		"committed elsewhere":  {arrange: sessionCommittedElsewhere},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				session := s.arrange(e)
				err := s.call(e, session, abortCall)
				mayRedo := err == nil || txnsession.IsNotCommitted(err)
				if mayRedo {
					e.Begin(session, "tea")
					require.NoError(t, session.Commit(t.Context()))
				}
				e.RequireCommitted("orders", "tea")
			})
		})
	}
}

// docs/reference/errors.md advises letting the session's state choose the next call.
func TestStateChoosesTheCallAfterAnUnknownOutcome(t *testing.T) {
	for name, c := range map[string]struct {
		events   []sessionEvent
		rejected sessionCall
		want     txnsession.Verdict
	}{
		"committing": {[]sessionEvent{loseResponse(commitCall)}, abortCall, txnsession.Committed},
		"aborting":   {[]sessionEvent{loseResponse(abortCall)}, commitCall, txnsession.Aborted},
		"closed":     {[]sessionEvent{loseResponse(commitCall), closeSession}, commitCall, txnsession.Committed},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				session := after(openSession, c.events...)(e)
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
				require.Equal(t, c.want, verdictOf(e, session))
			})
		})
	}
}
