package txnsession_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// Participants are flushed phase by phase. The application may still produce and send offsets
// in its phase, with the context that it is given, and nobody else may.
func TestPhases(t *testing.T) {
	t.Parallel()
	each(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		var order []string
		note := func(name string) func(context.Context) error {
			return func(context.Context) error {
				order = append(order, name)
				return nil
			}
		}
		late := &part{flush: note("send late")}
		work := &part{flush: func(ctx context.Context) error {
			order = append(order, "work")
			txn, err := door.Of(s).Enlist(ctx, late)
			require.NoError(t, err)
			require.NoError(t, k.writeIn(ctx, s.TransactionalID(), txn, 0, "late"))
			require.NoError(t, k.sendOffsets(ctx, s))
			_, err = s.Enlist(&part{}, txnsession.PhaseSend)
			require.ErrorIs(t, err, txnsession.ErrState)
			require.ErrorIs(t, k.sendOffsets(k.Ctx(), s), txnsession.ErrState)
			require.ErrorIs(t, s.AddPartitions(k.Ctx(), nil), txnsession.ErrState)
			return nil
		}}
		_, err := s.Enlist(&part{flush: note("verify")}, txnsession.PhaseVerify)
		require.NoError(t, err)
		_, err = s.Enlist(&part{flush: note("send")}, txnsession.PhaseSend)
		require.NoError(t, err)
		txn, err := s.Enlist(work, txnsession.PhaseWork)
		require.NoError(t, err)
		again, err := s.Enlist(work, txnsession.PhaseSend)
		require.NoError(t, err)
		require.Same(t, txn, again)
		select {
		case <-txn.Ending():
			t.Fatal("not ending yet")
		default:
		}
		require.NoError(t, s.Commit(k.Ctx()))
		require.Equal(t, []string{"work", "send", "send late", "verify"}, order)
		<-txn.Ending()
		require.Equal(t, []string{"late"}, k.committed())
	})
}

// A Txn whose transaction has ended cannot touch the next one.
func TestTxnOfAnEndedTransaction(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s, w := k.open("id", "r")
		txn := w.txn
		require.NoError(t, s.Commit(k.Ctx()))
		require.NoError(t, s.Begin(k.Ctx()))
		txn.Fail(errBoom)
		txn.Advance(k.Topic, [16]byte{}, 0, 5)
		txn.Wrote(k.Topic, 0, 5)
		_, err := txn.Own(k.Ctx(), k.Topic, [16]byte{}, 3)
		require.ErrorIs(t, err, txnsession.ErrState)
		require.ErrorIs(t, txn.SendOffsets(k.Ctx(), k.offsets(0), txnsession.Unfenced("g")), txnsession.ErrState)
		require.Equal(t, txnsession.StateInTransaction, s.State())
		next, err := s.Enlist(&part{}, txnsession.PhaseSend)
		require.NoError(t, err)
		seq, err := next.Own(k.Ctx(), k.Topic, [16]byte{}, 0)
		require.NoError(t, err)
		require.Zero(t, seq)
	})
}

// funcs is a participant of a type that cannot be compared.
type funcs [1]func()

func (funcs) Flush(context.Context) error   { return nil }
func (funcs) Discard(context.Context) error { return nil }
func (funcs) Settle(txnsession.Verdict)     {}

// boxed is one of a type that can, with a value that perhaps cannot.
type boxed struct{ what any }

func (boxed) Flush(context.Context) error   { return nil }
func (boxed) Discard(context.Context) error { return nil }
func (boxed) Settle(txnsession.Verdict)     {}

// Participants are compared, which must not panic.
func TestEnlistRejects(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		_, err := k.ready("ready").Enlist(&part{}, txnsession.PhaseSend)
		require.ErrorIs(t, err, txnsession.ErrState)
		s := k.begun("id")
		for range 2 {
			_, err = s.Enlist(boxed{what: 1}, txnsession.PhaseSend)
			require.NoError(t, err)
			for _, p := range []txnsession.Participant{funcs{}, boxed{what: []int{1}}} {
				_, err = s.Enlist(p, txnsession.PhaseSend)
				require.ErrorContains(t, err, "compare")
			}
		}
		_, err = s.Enlist(nil, txnsession.PhaseSend)
		require.Error(t, err)
		_, err = s.Enlist(&part{}, txnsession.Phase(9))
		require.Error(t, err)
	})
}

// Settle returns before the session is ready again, whatever ends the transaction.
func TestSettleComesBeforeReady(t *testing.T) {
	for name, end := range map[string]func(*kit, *txnsession.Session, *rawWriter) error{
		"commit": func(k *kit, s *txnsession.Session, _ *rawWriter) error { return s.Commit(k.Ctx()) },
		"abort":  func(k *kit, s *txnsession.Session, _ *rawWriter) error { return s.Abort(k.Ctx()) },
		"initialize after a failure": func(k *kit, s *txnsession.Session, w *rawWriter) error {
			w.txn.Fail(kerr.OutOfOrderSequenceNumber)
			return s.Initialize(k.Ctx())
		},
		"initialize after an unresolved commit": func(k *kit, s *txnsession.Session, _ *rawWriter) error {
			k.leaveUnresolved(s, faultnet.CutBefore)
			return s.Initialize(k.Ctx())
		},
		"abort after a timeout": func(k *kit, s *txnsession.Session, _ *rawWriter) error {
			k.timeOut(s)
			return s.Abort(k.Ctx())
		},
	} {
		t.Run(name, func(t *testing.T) {
			onTV2(t, func(t *testing.T, k *kit) {
				s, w := k.open("id", "r", txnsession.TransactionTimeout(time.Second))
				var states []txnsession.State
				w.settle = func(txnsession.Verdict) { states = append(states, s.State()) }
				require.NoError(t, end(k, s, w))
				require.Equal(t, txnsession.StateReady, s.State())
				require.Len(t, states, 1)
				require.NotEqual(t, txnsession.StateReady, states[0])
			})
		})
	}
}

func TestFlushContextIsCanceledAfterCommit(t *testing.T) {
	onTV2(t, func(t *testing.T, k *kit) {
		s := k.begun("id")
		var ctxErr func() error
		_, err := s.Enlist(&part{flush: func(ctx context.Context) error {
			ctxErr = ctx.Err
			return nil
		}}, txnsession.PhaseWork)
		require.NoError(t, err)
		require.NoError(t, s.Commit(context.Background()))
		require.ErrorIs(t, ctxErr(), context.Canceled)
	})
}

// audit and enlist are a snippet of docs/reference/sessions.md.
type audit struct{ out *producer.Producer }

func (a *audit) Flush(ctx context.Context) error {
	a.out.Produce(ctx, kgo.StringRecord("one more, in the same transaction"), nil)
	return nil
}
func (a *audit) Discard(context.Context) error { return nil }
func (a *audit) Settle(txnsession.Verdict)     {}

func enlist(session *txnsession.Session, a *audit) error {
	_, err := session.Enlist(a, txnsession.PhaseWork) // after each Begin
	return err
}

func TestParticipantWritesInTheSameTransaction(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		session := e.Initialized("orders-0")
		require.NoError(t, enlist(session, &audit{e.Begin(session, "aborted")}))
		require.NoError(t, session.Abort(t.Context()))
		require.NoError(t, enlist(session, &audit{e.Begin(session, "tea")}))
		require.NoError(t, session.Commit(t.Context()))
		e.RequireCommitted("orders", "tea", "one more, in the same transaction")
	})
}
