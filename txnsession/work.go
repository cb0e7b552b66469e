package txnsession

import (
	"context"

	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/transport"
)

// work is what a call adds to the open transaction: offsets or acknowledgements.
type work struct {
	op      string
	key     int16 // of the request that says, by its rows in the retry table, what a refusal means
	send    func(ctx context.Context) transport.Result
	explain func(transport.Result) error // puts what was to be added into the error; nil: it is there

	// interrupted reports whether a failure leaves it to the caller to repeat the call. A
	// Commit that came before would leave the work out, so it is refused until then.
	interrupted func(context.Context, transport.Result) bool
	remember    func(*transaction) // such a call; the session's mu is held; nil: nobody repeats it
	forget      func(*transaction) // those that this call makes up for, likewise
}

// enter counts a call in that adds work to the open transaction: Commit and Abort wait until
// it leaves. A call that repeats an interrupted one passes the closed gate, since the Commit
// that has closed it waits for that.
func (s *Session) enter(ctx context.Context, op string, call statemachine.Call, repeats func(*transaction) bool) (*transaction, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.txn
	if !s.legalLocked(call) || t == nil || !t.acceptsLocked(ctx) && (t.stage >= stageSealed || !repeats(t)) {
		return nil, s.stateErrorLocked(op)
	}
	t.calls++
	return t, nil
}

// do sends work, once the markers of the last transaction are written. The caller is
// counted in.
func (s *Session) do(ctx context.Context, t *transaction, w *work) error {
	ctx, done := joinContext(ctx, t.ctx)
	defer done()
	s.mu.Lock()
	t.worked = true
	markers := s.markers
	s.mu.Unlock()
	if err := markers.Wait(ctx, t.ctx); err != nil {
		return s.workFailed(ctx, t, w, transport.Result{Err: err})
	}
	res := w.send(ctx)
	s.noteUnansweredWork(t, res)
	if res.Err != nil {
		return s.workFailed(ctx, t, w, res)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	t.registered = true
	if w.forget != nil {
		w.forget(t)
	}
	return nil
}

// workFailed decides what failed work leaves behind: a Commit that is refused until the call
// is repeated, or a transaction that can only be aborted.
func (s *Session) workFailed(ctx context.Context, t *transaction, w *work, res transport.Result) error {
	who := s.ownerAfter(ctx, t, res.Err)
	if w.explain != nil {
		res.Err = w.explain(res)
	}
	s.mu.Lock()
	defer s.unlockAndTell()
	if t.stage == stageEnded || s.txn != t || s.state != StateInTransaction && who != ownerOther {
		e := s.stateErrorLocked(w.op)
		e.MaybeSent = res.NoResponse
		if res.Sent {
			e.flags &^= isNeverSent
		}
		return e
	}
	if w.interrupted(ctx, res) {
		if w.remember != nil {
			w.remember(t)
		}
		return s.errorLocked(w.op, flagIf(!res.Sent, isNeverSent), res.NoResponse, res.Err)
	}
	e := s.failLocked(w.op, w.key, res.Err, who)
	e.MaybeSent = res.NoResponse
	return e
}

// noteRegistered notes the node by which the coordinator has heard of t.
func (s *Session) noteRegistered(t *transaction, res transport.Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t.registered, t.registrar = true, res.Node
}

// noteUnansweredWork notes a request that may still arrive: below transaction.version 2 a late
// copy would become part of the next transaction.
func (s *Session) noteUnansweredWork(t *transaction, res transport.Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t.unansweredWork = t.unansweredWork || res.NoResponse
}
