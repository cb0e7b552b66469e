package txnsession_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// errAborted and commit are a snippet of docs/reference/errors.md.
var errAborted = errors.New("transaction aborted")

func commit(ctx context.Context, session *txnsession.Session) error {
	err := session.Commit(ctx)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second) // ctx may be done
	defer cancel()
	if txnsession.IsOutcomeUnknown(err) && !txnsession.IsFatal(err) {
		err = session.Commit(ctx) // cannot commit twice
	}
	switch {
	case err == nil:
		return nil
	case txnsession.IsOutcomeUnknown(err):
		return err // do not redo the work yet
	case txnsession.IsFatal(err):
		return err // see "Replacing a session"
	}
	if err := session.Abort(ctx); err != nil {
		return err
	}
	return fmt.Errorf("%w: %w", errAborted, err) // safe to redo the work
}

func TestCommitRetriesAnUnknownOutcome(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("orders-0")
		e.Begin(session, "tea")
		late := e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Delay, Delay: 2 * time.Second})
		require.NoError(t, commit(e.Within(time.Second), session))
		require.Equal(t, 1, late.Hits())
		e.RequireCommitted("orders", "tea")
	})
}

func TestCommitReportsAnOutcomeThatStaysUnknown(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("orders-0")
		e.Begin(session, "tea")
		lost := e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
		err := commit(e.Within(time.Second), session)
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.NotErrorIs(t, err, errAborted)
		e.RequireOpen("orders-0")

		lost.Remove()
		require.NoError(t, commit(t.Context(), session))
		e.RequireCommitted("orders", "tea")
	})
}

func TestCommitAbortsAFailedTransaction(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("orders-0")
		e.Begin(session, "tea").Produce(t.Context(), &kgo.Record{Value: make([]byte, 2<<20)}, nil)
		require.ErrorIs(t, commit(t.Context(), session), errAborted)
		e.RequireOpen()

		e.Begin(session, "tea")
		require.NoError(t, commit(t.Context(), session))
		e.RequireCommitted("orders", "tea")
	})
}

func TestCommitStopsWhenFenced(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("orders-0")
		e.Begin(session, "tea")
		e.Initialized("orders-0")
		err := commit(t.Context(), session)
		require.True(t, txnsession.IsFenced(err), "%v", err)
		require.NotErrorIs(t, err, errAborted)
		e.RequireCommitted("orders")
	})
}

// docs/reference/errors.md advises against its function commit for a transaction that is prepared and saved.
func TestCommitOfTheGuideAbortsAPreparedTransactionIfItsContextIsDone(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := openSession(e)
		saved, err := session.Prepare(t.Context())
		require.NoError(t, err)
		require.ErrorIs(t, commit(situation{isCanceled: true}.context(e), session), errAborted)

		resumed, err := txnsession.ResumePrepared(e.Client, saved)
		require.NoError(t, err)
		require.True(t, txnsession.IsNotCommitted(resumed.Commit(t.Context())))
		e.RequireCommitted("orders")
	})
}

// begin is a snippet of docs/reference/errors.md.
func begin(ctx context.Context, session *txnsession.Session, report func(committed bool)) error {
	if session.State() == txnsession.StateCommitting {
		err := session.Commit(ctx)
		if err != nil && !txnsession.IsNotCommitted(err) {
			return err // the earlier outcome is still unknown
		}
		report(err == nil)
		if err != nil {
			_ = session.Abort(ctx) // if it fails, Begin finishes it or says why it cannot
		}
	}
	return session.Begin(ctx)
}

func TestBeginReportsTheEarlierOutcome(t *testing.T) {
	for outage, want := range map[time.Duration][]string{20 * time.Second: {"tea"}, 2 * time.Minute: nil} {
		bubble.Run(t, func(t *testing.T, e *bubble.Env) {
			var reported []bool
			report := func(committed bool) { reported = append(reported, committed) }
			session := e.Initialized("orders-0")
			e.Begin(session, "tea")
			lost := e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
			require.True(t, txnsession.IsOutcomeUnknown(commit(e.Within(time.Second), session)))
			require.True(t, txnsession.IsOutcomeUnknown(begin(e.Within(outage), session, report)))
			require.Empty(t, reported)

			lost.Remove()
			require.NoError(t, begin(t.Context(), session, report))
			require.Equal(t, []bool{want != nil}, reported)
			e.RequireCommitted("orders", want...)
		})
	}
}
