package txnsession

import (
	"context"
	"errors"
	"fmt"
	"reflect"
)

// Participant takes part in a session's transactions: a producer, a share consumer
// ([github.com/ktxn/ktxn/shareconsumer]), or an application that wants to be called
// before the transaction ends. Its methods are never called under a lock, and never
// concurrently for one transaction, except that a Close which stopped waiting for Flush
// or Discard calls Settle concurrently. They must not call a method that changes the
// session's state (Commit, Abort, Initialize, Close and the like): that call would
// deadlock until its context is canceled.
type Participant interface {
	// Flush is called before Commit and Prepare. It returns when everything
	// that the participant has sent is acknowledged. An error makes the
	// transaction abortable, unless ctx is done: then nothing was sent,
	// and a later Commit calls Flush again. In PhaseWork, pass ctx to
	// Produce and SendOffsets: it allows work that other callers may no
	// longer do.
	Flush(ctx context.Context) error
	// Discard is called before Abort. It drops unsent work and waits for in-flight
	// requests.
	Discard(ctx context.Context) error
	// Settle is called once for each Enlist with the verdict on the
	// transaction, before the session is in StateReady again. It must do no
	// I/O and call no method of the session.
	Settle(v Verdict)
}

// Phase is the order in which participants are flushed.
type Phase uint8

const (
	// PhaseWork is for applications, which may still produce in Flush.
	PhaseWork Phase = iota
	// PhaseSend is for clients, which send what they have buffered.
	PhaseSend
	// PhaseVerify is for the pre-commit check before EndTxn, such as lock deadlines.
	// Flush is called before each attempt to send a commit, until one may have been sent.
	// It must be quick, and may be called more than once.
	PhaseVerify
	numPhases

	// phaseClaim runs between PhaseWork and PhaseSend, for participants that record what
	// the transaction processed. By then only they can add work.
	phaseClaim
)

// Enlist adds p to the open transaction and returns p's view of it. Calling it again in
// the same transaction returns the same view and keeps the first phase; participants are
// compared with ==, so pass a pointer. It is rejected if no transaction is open, or if
// Commit, Abort or Prepare has begun. It does not block.
func (s *Session) Enlist(p Participant, phase Phase) (*Txn, error) {
	s.hasAppParticipant.Store(true)
	return s.enlist(context.Background(), "enlist", p, phase)
}

// enlist is Enlist as part of the call op; ctx may be one that a PhaseWork Flush was
// given.
func (s *Session) enlist(ctx context.Context, op string, p Participant, phase Phase) (*Txn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := enlistable(p, phase); err != nil {
		return nil, s.errorLocked(op, isNeverSent, false, err)
	}
	t := s.txn
	if s.state != StateInTransaction || s.kind.Resumed || t == nil || !t.acceptsLocked(ctx) {
		return nil, s.stateErrorLocked(op)
	}
	return t.joinLocked(p, phase), nil
}

// enlistable validates a participant and its phase.
func enlistable(p Participant, phase Phase) error {
	switch {
	case p == nil:
		return errors.New("the participant is nil")
	case !reflect.ValueOf(p).Comparable():
		return fmt.Errorf("participants are compared with ==, which %T does not allow: pass a pointer", p)
	case phase >= numPhases:
		return fmt.Errorf("unknown phase %d: it must be PhaseWork, PhaseSend or PhaseVerify", phase)
	}
	return nil
}

// joinLocked returns p's view of t, creating it on the first call. s.mu is held.
func (t *transaction) joinLocked(p Participant, phase Phase) *Txn {
	for _, e := range t.parts {
		if e.p == p {
			return e
		}
	}
	e := &Txn{t: t, p: p, phase: phase}
	t.parts = append(t.parts, e)
	return e
}
