package txnsession_test

import (
	"context"
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// A cluster without two-phase commit is not sent anything that could abort what another holder
// has prepared.
func TestTwoPhaseCommitUnsupported(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		k.open("id", "r")
		inits := k.Requests(kmsg.InitProducerID)
		for _, initialize := range []func(*txnsession.Session, context.Context) error{
			(*txnsession.Session).Initialize, (*txnsession.Session).InitializeKeepPrepared,
		} {
			s := k.session("id", txnsession.TwoPhaseCommit())
			err := initialize(s, k.Ctx())
			require.ErrorIs(t, err, txnsession.ErrTwoPhaseCommitUnsupported)
			require.True(t, txnsession.NeverSent(err), "%v", err)
			require.Equal(t, txnsession.StateUninitialized, s.State())
		}
		require.Equal(t, inits, k.Requests(kmsg.InitProducerID))
		require.Equal(t, "Ongoing", k.describe("id").State)
	})
}

func TestTwoPhaseCommitOnKafka(t *testing.T) {
	t.Parallel()
	onKafka(t, kafkatest.Prepared(), func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r", txnsession.TwoPhaseCommit())
		require.Equal(t, int32(math.MaxInt32), k.describe("id").TimeoutMillis, "no time limit")
		p, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		// No Kafka keeps a prepared transaction yet.
		other := k.session("id", txnsession.TwoPhaseCommit())
		require.ErrorIs(t, other.InitializeKeepPrepared(k.Ctx()), txnsession.ErrTwoPhaseCommitUnsupported)
		verdict, err := k.resume(p).Complete(k.Ctx(), p)
		require.NoError(t, err)
		require.Equal(t, txnsession.Committed, verdict)
		require.Equal(t, []string{"r"}, k.committed())
	})
	kafkatest.Needs(t, kafkatest.TwoPhaseCommit)
	spec := kafkatest.Latest()
	spec.UnstableAPIs = true
	onKafka(t, spec, func(t *testing.T, k *kit) { // the broker has it switched off
		s := k.session("id", txnsession.TwoPhaseCommit())
		err := s.Initialize(k.Ctx())
		require.ErrorIs(t, err, kerr.TransactionalIDAuthorizationFailed)
		require.ErrorContains(t, err, "TWO_PHASE_COMMIT")
		require.ErrorContains(t, err, "transaction.two.phase.commit.enable")
		require.False(t, txnsession.IsFatal(err), "%v", err)
		require.Equal(t, txnsession.StateUninitialized, s.State())
	})
}

// KIP-939: a new session keeps the prepared transaction. Complete commits it if it is the one
// that the application has stored, and aborts any other. Calling it twice changes nothing.
func TestRecoveryOfAPreparedTransaction(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		stored func(txnsession.PreparedTxn) txnsession.PreparedTxn
		want   txnsession.Verdict
	}{
		"stored": {func(p txnsession.PreparedTxn) txnsession.PreparedTxn { return p }, txnsession.Committed},
		"another one stored": {func(p txnsession.PreparedTxn) txnsession.PreparedTxn {
			p.ProducerEpoch--
			return p
		}, txnsession.Aborted},
		"nothing stored": {func(txnsession.PreparedTxn) txnsession.PreparedTxn { return txnsession.PreparedTxn{} }, txnsession.Aborted},
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				writer, _ := k.open("id", "r", txnsession.TwoPhaseCommit())
				p, err := writer.Prepare(k.Ctx())
				require.NoError(t, err)
				s := k.session("id", txnsession.TwoPhaseCommit())
				require.NoError(t, s.InitializeKeepPrepared(k.Ctx()))
				require.Equal(t, txnsession.StatePrepared, s.State())
				verdict, err := s.Complete(k.Ctx(), c.stored(p))
				require.NoError(t, err)
				require.Equal(t, c.want, verdict)
				require.Equal(t, txnsession.StateReady, s.State())
				_, err = s.Complete(k.Ctx(), c.stored(p))
				require.NoError(t, err)
				require.Equal(t, c.want == txnsession.Committed, len(k.committed()) == 1)
				require.Equal(t, 1, k.Requests(kmsg.EndTxn))
			}, txntest.KIP939())
		})
	}
}

// An unresolved commit of a two-phase transaction cannot be abandoned by Initialize. Only
// the same call is allowed.
func TestInitializeDoesNotAbandonATwoPhaseCommit(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, _ := k.open("id", "r", txnsession.TwoPhaseCommit())
		p, err := s.Prepare(k.Ctx())
		require.NoError(t, err)
		cut := k.inject(kmsg.EndTxn, faultnet.CutBefore, forever, 0)
		_, err = s.Complete(k.until(cut, 1), p)
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		require.Contains(t, allowed(t, err), "Complete")
		require.ErrorIs(t, s.Initialize(k.Ctx()), txnsession.ErrState)
		_, err = s.Complete(k.until(cut, cut.Hits()+1), p)
		require.True(t, txnsession.IsOutcomeUnknown(err), "%v", err)
		cut.Remove()
		verdict, err := s.Complete(k.Ctx(), p)
		require.NoError(t, err)
		require.Equal(t, txnsession.Committed, verdict)
	}, txntest.KIP939())
}

// Complete works without KIP-939, too: by the session that has prepared, and by a resumed one.
func TestComplete(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		complete := func(s *txnsession.Session, p txnsession.PreparedTxn, want txnsession.Verdict) {
			t.Helper()
			verdict, err := s.Complete(k.Ctx(), p)
			require.NoError(t, err)
			require.Equal(t, want, verdict)
		}
		s, p := k.prepared("id", "r")
		complete(s, p, txnsession.Committed)
		complete(s, p, txnsession.Committed) // what is known of it

		_, p = k.prepared("resumed", "x")
		r := k.resume(p)
		other := p
		other.ProducerEpoch++
		complete(r, other, txnsession.Aborted)
		require.Equal(t, txnsession.StateClosed, r.State())
		verdict, err := r.Complete(k.Ctx(), p)
		require.True(t, txnsession.IsNotCommitted(err), "%v", err)
		require.Equal(t, txnsession.Aborted, verdict)

		s, _ = k.prepared("nothing stored", "x")
		complete(s, txnsession.PreparedTxn{}, txnsession.Aborted)
		complete(s, txnsession.PreparedTxn{}, txnsession.Nothing)
		require.Equal(t, []string{"r"}, k.committed())
	})
}

func TestCompleteIsRejected(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		rejected := func(s *txnsession.Session, p txnsession.PreparedTxn, want error) {
			t.Helper()
			verdict, err := s.Complete(k.Ctx(), p)
			require.ErrorIs(t, err, want)
			require.Equal(t, txnsession.Unknown, verdict)
			require.NotContains(t, allowed(t, err), "Complete")
		}
		rejected(k.session("new"), txnsession.PreparedTxn{TransactionalID: "new"}, txnsession.ErrState)
		s, _ := k.open("open", "r")
		rejected(s, txnsession.PreparedTxn{TransactionalID: "another"}, txnsession.ErrState)
		s, _ = k.prepared("prepared", "r")
		_, err := s.Complete(k.Ctx(), txnsession.PreparedTxn{TransactionalID: "another"})
		require.ErrorContains(t, err, `belongs to transactional ID "another"`)
		_, p := k.prepared("closed", "r")
		r := k.resume(p)
		require.NoError(t, r.Close(k.Ctx()))
		rejected(r, p, txnsession.ErrClosed)
	})
}

// If the transaction ended before the recovery, the stored witness shows how.
func TestCompleteFindsTheStoredTransaction(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		for _, want := range []txnsession.Verdict{txnsession.Committed, txnsession.Aborted} {
			id := want.String()
			_, stored := k.prepared(id, "r")
			if want == txnsession.Committed {
				require.NoError(t, k.resume(stored).Commit(k.Ctx()))
			}
			s := k.ready(id)
			verdict, err := s.Complete(k.Ctx(), stored)
			require.Equal(t, want == txnsession.Committed, err == nil, "%v", err)
			require.Equal(t, want == txnsession.Aborted, txnsession.IsNotCommitted(err), "%v", err)
			require.Equal(t, want, verdict)
			require.Equal(t, txnsession.StateReady, s.State())
		}
	})
}

// recoverKeeping is a snippet of docs/reference/prepared-transactions.md.
func recoverKeeping(ctx context.Context, session *txnsession.Session, stored txnsession.PreparedTxn) error {
	if err := session.InitializeKeepPrepared(ctx); err != nil {
		return err // after ErrTwoPhaseCommitUnsupported, use recoverBoth
	}
	if session.State() == txnsession.StatePrepared {
		if _, err := session.Complete(ctx, stored); err != nil { // commits if stored identifies it, else aborts
			return err
		}
	}
	verdict, err := session.Complete(ctx, stored) // nothing is open, so this is the verdict on stored
	if err == nil && verdict == txnsession.Unknown {
		return fmt.Errorf("the outcome of %s is unknown: check its output, and produce what is missing", stored)
	}
	return err
}

func TestKeepPreparedCommitsOnlyTheStoredTransaction(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		twoPhase := txnsession.TwoPhaseCommit()
		crashAfterPrepare(e, "undecided", twoPhase)
		stored := crashAfterPrepare(e, "decided", twoPhase)
		require.NoError(t, recoverKeeping(t.Context(), e.NewSession("undecided", twoPhase), txnsession.PreparedTxn{}))
		require.NoError(t, recoverKeeping(t.Context(), e.NewSession("decided", twoPhase), stored))
		e.RequireCommitted("orders", "decided")
	}, txntest.KIP939())
}

func TestCompleteFailsForATransactionThatIsOpenInALaterSession(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		earlier := e.Initialized("saved")
		stored := crashAfterPrepare(e, "saved")
		verdict, err := earlier.Complete(t.Context(), stored)
		require.ErrorIs(t, err, txnsession.ErrState)
		require.False(t, txnsession.IsNotCommitted(err))
		require.Equal(t, txnsession.Open, verdict)

		require.NoError(t, resume(t.Context(), e.Client, stored))
		e.RequireCommitted("orders", "saved")
		verdict, err = earlier.Complete(t.Context(), stored)
		require.NoError(t, err)
		require.Equal(t, txnsession.Committed, verdict)
	})
}

func TestKeepPreparedReportsALostTransaction(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		twoPhase := txnsession.TwoPhaseCommit()
		lost := crashAfterPrepare(e, "lost", twoPhase)
		e.Initialized("lost", twoPhase)
		require.ErrorContains(t, recoverKeeping(t.Context(), e.NewSession("lost", twoPhase), lost), "the stored transaction was aborted")

		// The stored transaction is committed, and the writer has died in the next one.
		stored := crashAfterPrepare(e, "continued", twoPhase)
		require.NoError(t, resume(t.Context(), e.Client, stored))
		crashAfterPrepare(e, "continued", twoPhase)
		require.NoError(t, recoverKeeping(t.Context(), e.NewSession("continued", twoPhase), stored))
		e.RequireCommitted("orders", "continued")
	}, txntest.KIP939())
}
