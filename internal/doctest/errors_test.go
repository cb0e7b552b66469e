package doctest_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func mayCreateNewSession(err error) bool {
	return txnsession.IsFatal(err) && !txnsession.IsFenced(err) && !errors.Is(err, kerr.ProducerFenced)
}

func TestNoNewSessionAfterAPossibleTakeover(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		for code, want := range map[*kerr.Error]bool{kerr.InvalidTransactionTimeout: true, kerr.InvalidProducerEpoch: false} {
			session := e.initialized("orders-0")
			e.cluster.Inject(txntest.Fault{Key: int16(kmsg.InitProducerID), Node: txntest.AnyNode, Action: txntest.Answer, Code: code.Code})
			err := session.Initialize(t.Context())
			require.True(t, txnsession.IsFatal(err) && !txnsession.IsFenced(err), "%v", err)
			require.Equal(t, want, mayCreateNewSession(err), "%v", err)
		}
	})
}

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
		return err // see "After a fatal error"
	}
	if err := session.Abort(ctx); err != nil {
		return err
	}
	return fmt.Errorf("%w: %w", errAborted, err) // safe to redo the work
}

func TestCommitRetriesAnUnknownOutcome(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("orders-0")
		e.begin(session, "tea")
		late := e.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Delay, Delay: 2 * time.Second})
		require.NoError(t, commit(e.timeout(time.Second), session))
		require.Equal(t, 1, late.Hits())
		e.requireCommitted("orders", "tea")
	})
}

func TestCommitReportsAnOutcomeThatStaysUnknown(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("orders-0")
		e.begin(session, "tea")
		lost := e.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
		err := commit(e.timeout(time.Second), session)
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.NotErrorIs(t, err, errAborted)
		e.requireOpen("orders-0")

		lost.Remove()
		require.NoError(t, commit(t.Context(), session))
		e.requireCommitted("orders", "tea")
	})
}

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
		withCluster(t, func(t *testing.T, e *env) {
			var reported []bool
			report := func(committed bool) { reported = append(reported, committed) }
			session := e.initialized("orders-0")
			e.begin(session, "tea")
			lost := e.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
			require.True(t, txnsession.IsOutcomeUnknown(commit(e.timeout(time.Second), session)))
			require.True(t, txnsession.IsOutcomeUnknown(begin(e.timeout(outage), session, report)))
			require.Empty(t, reported)

			lost.Remove()
			require.NoError(t, begin(t.Context(), session, report))
			require.Equal(t, []bool{want != nil}, reported)
			e.requireCommitted("orders", want...)
		})
	}
}

func TestCommitAbortsAFailedTransaction(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("orders-0")
		e.begin(session, "tea").Produce(t.Context(), &kgo.Record{Value: make([]byte, 2<<20)}, nil)
		require.ErrorIs(t, commit(t.Context(), session), errAborted)
		e.requireOpen()

		e.begin(session, "tea")
		require.NoError(t, commit(t.Context(), session))
		e.requireCommitted("orders", "tea")
	})
}

func TestCommitStopsWhenFenced(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		session := e.initialized("orders-0")
		e.begin(session, "tea")
		e.initialized("orders-0")
		err := commit(t.Context(), session)
		require.True(t, txnsession.IsFenced(err), "%v", err)
		require.NotErrorIs(t, err, errAborted)
		e.requireCommitted("orders")
	})
}
