package txnsession

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ktxn/ktxn/internal/statemachine"
)

// drain describes what must happen before EndTxn may be sent, along with a snapshot of
// the transaction.
type drain struct {
	how    drainKind
	idle   <-chan struct{} // callers are adding work; see idleLocked
	parts  []*Txn
	worked bool // it may be registered with the coordinator; otherwise no EndTxn is needed
}

type drainKind uint8

const (
	drained     drainKind = iota // nothing: it was flushed, prepared or dropped before
	needFlush                    // participants send buffered work and wait for the responses
	needDiscard                  // participants drop unsent work and wait for in-flight requests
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

// flush flushes every participant. Afterward no work can be added, and the transaction
// may be prepared or committed if the pre-commit check passes.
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
// is canceled. A Close that stopped waiting has already settled the participants.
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
// enlist others, with the context that they are given. Those of phaseClaim are flushed
// next. It returns all participants.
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

// sealLocked blocks further work on t before it is committed. s.mu is held.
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

// interruptedLocked returns an error if a call that adds work to t was interrupted and
// has not been retried, which blocks a commit. s.mu is held.
func (t *transaction) interruptedLocked() error {
	switch {
	case len(t.offsets) > 0:
		return errOffsetsOpen
	case len(t.shareAcks) > 0:
		return errAcksOpen
	}
	return nil
}

// flushFailed distinguishes a flush that ctx interrupted, after which Commit may be
// called again, from one that failed, after which only Abort may.
func (s *Session) flushFailed(ctx context.Context, op string, err error) error {
	s.mu.Lock()
	defer s.unlockAndNotify()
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

// failedLocked returns the error for a call that was legal when it began, but whose
// transaction has since failed because of a participant or a late response. s.mu is held.
func (s *Session) failedLocked(op string) error {
	if s.state == StateClosed || s.err == nil {
		return s.stateErrorLocked(op)
	}
	return s.causeErrorLocked(op)
}

// discard makes every participant drop unsent work and wait for in-flight requests.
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

func hasPreCommitCheck(parts []*Txn) bool {
	return slices.ContainsFunc(parts, func(p *Txn) bool { return p.phase == PhaseVerify })
}

// preCommitCheck calls the PhaseVerify participants before each attempt to send a commit,
// because coordinator lookups and failed connections can outlast an earlier check. It
// does nothing once a commit may have been sent.
func (s *Session) preCommitCheck(ctx context.Context, t *transaction, parts []*Txn) error {
	if !hasPreCommitCheck(parts) {
		return nil
	}
	s.mu.Lock()
	if t.ending >= committing || s.state != StateInTransaction {
		s.mu.Unlock()
		return nil
	}
	t.stage = stagePreCommit
	s.mu.Unlock()
	err := t.flushParts(ctx, parts, PhaseVerify, nil)
	s.mu.Lock()
	defer s.mu.Unlock()
	if t.stage == stagePreCommit {
		t.stage = stageSealed
	}
	if err == nil && s.state != StateInTransaction {
		return ErrState // a participant called Txn.Fail
	}
	return err
}
