package txnsession

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ktxn/ktxn/internal/statemachine"
)

// drain is what has to happen to a transaction before an EndTxn of it may be sent, and what
// is known of it then.
type drain struct {
	how    drainKind
	idle   <-chan struct{} // callers are adding work; see idleLocked
	parts  []*Txn
	worked bool // the coordinator may have heard of it: without work no EndTxn is needed
}

type drainKind uint8

const (
	drained     drainKind = iota // nothing: it was flushed, prepared or dropped before
	needFlush                    // the participants send what they hold, and wait for the answers
	needDiscard                  // they drop what is unsent, and wait for what is in flight
)

// beginEndLocked closes the gate of the open transaction, if its participants have
// something to do before it is committed or aborted. s.mu is held.
func (s *Session) beginEndLocked(op string, commit bool) (drain, error) {
	t := s.txn
	switch {
	case t.stage >= stageSealed && s.state != StateAbortableError:
	case commit && s.state == StateInTransaction:
		if err := t.interruptedLocked(); err != nil {
			return drain{}, s.errorLocked(op, isNeverSent, false, err)
		}
		t.closeGateLocked()
		return t.drainLocked(needFlush), nil
	case !commit && (s.state == StateInTransaction || s.state == StateAbortableError):
		t.closeGateLocked()
		t.cancel(ErrState)
		return t.drainLocked(needDiscard), nil
	}
	return t.drainLocked(drained), nil
}

func (t *transaction) drainLocked(how drainKind) drain {
	return drain{how, t.idleLocked(), t.parts, t.worked}
}

// flush has every participant send what it holds and wait for the answers. Afterwards
// nobody adds work any more, and the transaction may be prepared or committed unless the
// last look finds a reason against it.
func (s *Session) flush(ctx context.Context, op string, t *transaction, d drain) (drain, error) {
	err := await(ctx, d.idle)
	if err == nil && slices.ContainsFunc(d.parts, func(p *Txn) bool { return p.phase == PhaseWork || p.phase == phaseClaim }) {
		d.parts, err = s.flushApplications(ctx, t)
	}
	err = t.flushParts(ctx, d.parts, PhaseSend, err)
	for err == nil {
		s.mu.Lock()
		idle := t.idleLocked() // participants may have begun work and not have waited for it
		if idle == nil {
			d, err = s.sealLocked(op, t)
			s.mu.Unlock()
			return d, err
		}
		s.mu.Unlock()
		err = await(ctx, idle)
	}
	return d, s.flushFailed(ctx, op, err)
}

// flushParts flushes the participants of one phase, unless err is set or the transaction
// ends: a Close that does not wait any longer has told the participants so.
func (t *transaction) flushParts(ctx context.Context, parts []*Txn, phase Phase, err error) error {
	for _, p := range parts {
		if p.phase != phase || err != nil {
			continue
		}
		if t.ctx.Err() != nil {
			return context.Cause(t.ctx)
		}
		err = p.p.Flush(ctx)
	}
	return err
}

// flushApplications flushes the participants of PhaseWork. They may still add work and
// enlist others, with the context that they are given. Then come those of phaseClaim. It returns
// all participants.
func (s *Session) flushApplications(ctx context.Context, t *transaction) (parts []*Txn, err error) {
	ctx = context.WithValue(ctx, flushKey{}, t)
	parts = s.moveGate(t, stageFlush, stageAppFlush)
	for i := 0; i < len(parts) && err == nil; i++ {
		if parts[i].phase == PhaseWork {
			err = parts[i].p.Flush(ctx)
			parts = s.moveGate(t, stageAppFlush, stageAppFlush)
		}
	}
	err = t.flushParts(ctx, parts, phaseClaim, err)
	return s.moveGate(t, stageAppFlush, stageFlush), err
}

// moveGate moves t from one stage to another, unless Close has ended it, and returns its
// participants.
func (s *Session) moveGate(t *transaction, from, to stage) []*Txn {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.stage == from {
		t.stage = to
	}
	return t.parts
}

// sealLocked lets nobody add more work to t, which is to be committed. s.mu is held.
func (s *Session) sealLocked(op string, t *transaction) (drain, error) {
	if s.state != StateInTransaction {
		return drain{}, s.failedLocked(op)
	}
	if err := t.interruptedLocked(); err != nil {
		return drain{}, s.errorLocked(op, isNeverSent, false, err)
	}
	t.stage = stageSealed
	return t.drainLocked(drained), nil
}

// interruptedLocked is the error of a commit while a call that adds to t was interrupted
// and not repeated. s.mu is held.
func (t *transaction) interruptedLocked() error {
	switch {
	case len(t.offsets) > 0:
		return errOffsetsOpen
	case len(t.shareAcks) > 0:
		return errAcksOpen
	}
	return nil
}

// flushFailed tells a flush that ctx interrupted, after which Commit may be called again,
// from one that failed, after which only Abort may.
func (s *Session) flushFailed(ctx context.Context, op string, err error) error {
	s.mu.Lock()
	defer s.unlockAndTell()
	if s.state != StateInTransaction {
		return s.failedLocked(op)
	}
	if ctx.Err() != nil && (errors.Is(err, ctx.Err()) || errors.Is(err, context.Cause(ctx))) {
		if cause := context.Cause(ctx); !errors.Is(err, cause) {
			err = fmt.Errorf("%w: %w", cause, err)
		}
		return s.errorLocked(op, isNeverSent, false, err)
	}
	return s.moveLocked(statemachine.Fail, op, isAbortable|isNotCommitted|isNeverSent, false, err)
}

// failedLocked is the error of a call that was legal when it began, and whose
// transaction a participant or a late answer has failed since. s.mu is held.
func (s *Session) failedLocked(op string) error {
	if s.state == StateClosed || s.err == nil {
		return s.stateErrorLocked(op)
	}
	return s.causeErrorLocked(op)
}

// discard has every participant drop what is unsent and wait for what is in flight.
func (s *Session) discard(ctx context.Context, t *transaction, d drain) error {
	if err := await(ctx, d.idle); err != nil {
		return err
	}
	for _, p := range d.parts {
		if err := p.p.Discard(ctx); err != nil {
			return err
		}
	}
	s.moveGate(t, stageFlush, stageSealed)
	return nil
}

func hasLastLook(parts []*Txn) bool {
	return slices.ContainsFunc(parts, func(p *Txn) bool { return p.phase == PhaseVerify })
}

// lastLook asks the participants of PhaseVerify before each attempt to send a commit:
// a coordinator may have to be looked for, and attempts to reach it may fail, for longer
// than what they have seen stays true. Once a commit may have left it is too late.
func (s *Session) lastLook(ctx context.Context, t *transaction, parts []*Txn) error {
	if !hasLastLook(parts) {
		return nil
	}
	s.mu.Lock()
	if t.ending >= committing || s.state != StateInTransaction {
		s.mu.Unlock()
		return nil
	}
	t.stage = stageLastLook
	s.mu.Unlock()
	err := t.flushParts(ctx, parts, PhaseVerify, nil)
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.stage == stageLastLook {
		t.stage = stageSealed
	}
	if err == nil && s.state != StateInTransaction {
		return ErrState // a participant has failed it by its Txn
	}
	return err
}
