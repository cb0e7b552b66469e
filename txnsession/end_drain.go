package txnsession

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ktxn/ktxn/internal/statemachine"
)

// This file has the participants flush or discard their work before a transaction is committed, prepared or aborted.
// end.go has the overview.

// drain describes what must happen before EndTxn may be sent, along with a snapshot of
// the transaction.
type drain struct {
	how             drainKind
	idle            <-chan struct{} // closed once no call is adding work; nil if none is
	participants    []*Txn
	hasWork         bool // the transaction may be registered with the coordinator; otherwise no EndTxn is needed
	hasOffsetDoubts bool // a SendOffsets was interrupted or got no response
}

// drainKind says what the participants must do before EndTxn.
type drainKind uint8

const (
	drained     drainKind = iota // nothing: their work was flushed or dropped before
	needFlush                    // participants send buffered work and wait for the responses
	needDiscard                  // participants drop unsent work and wait for in-flight requests
)

// beginEndLocked closes the gate of the open transaction, if its participants have
// something to do before it is committed or aborted. s.mu is held.
func (s *Session) beginEndLocked(op string, commit bool) (drain, error) {
	t := s.txn
	if commit {
		t.abortRequest = abortRequest{} // a Commit or Prepare withdraws an earlier Abort
	}
	switch {
	case t.stage >= stageSealed && s.state != StateAbortableError: // an earlier call has drained the participants
	case commit && s.state == StateInTransaction:
		if err := t.interruptedLocked(); err != nil {
			return drain{}, s.newErrorLocked(op, isNeverSent, false, err)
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

// drainLocked returns a drain with a snapshot of t. s.mu is held.
func (t *transaction) drainLocked(how drainKind) drain {
	return drain{how: how, idle: t.idleLocked(), participants: t.participants, hasWork: t.hasWork, hasOffsetDoubts: t.doubts != nil}
}

// flush flushes every participant. Afterward no work can be added, and the transaction
// may be prepared or committed if the pre-commit check passes.
func (s *Session) flush(ctx context.Context, op string, t *transaction, d drain) (drain, error) {
	err := await(ctx, d.idle)
	if d.idle != nil {
		d.participants = t.enlisted() // the awaited calls may have enlisted more
	}
	if err == nil && slices.ContainsFunc(d.participants, addsWorkInFlush) {
		d.participants, err = s.flushApplications(ctx, t)
	}
	if err == nil {
		err = t.flushPhase(ctx, d.participants, PhaseSend)
	}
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

// addsWorkInFlush reports whether a participant's Flush may add work, and so must precede PhaseSend.
func addsWorkInFlush(p *Txn) bool { return p.phase == PhaseWork || p.phase == phaseClaim }

// flushPhase flushes the participants of one phase, until one fails or the transaction
// is canceled. A Close that stopped waiting has already settled the participants.
func (t *transaction) flushPhase(ctx context.Context, participants []*Txn, phase Phase) error {
	for _, p := range participants {
		if p.phase != phase {
			continue
		}
		if t.ctx.Err() != nil {
			return context.Cause(t.ctx)
		}
		if err := p.p.Flush(ctx); err != nil {
			return err
		}
	}
	return nil
}

// flushApplications flushes the participants of PhaseWork. They may still add work and
// enlist others, with the context that they are given. Those of phaseClaim are flushed
// next. It returns all participants.
func (s *Session) flushApplications(ctx context.Context, t *transaction) (participants []*Txn, err error) {
	ctx = context.WithValue(ctx, flushKey{}, t)
	participants = t.moveStage(stageFlush, stageAppFlush)
	for i := 0; i < len(participants) && err == nil; i++ {
		if participants[i].phase == PhaseWork {
			err = participants[i].p.Flush(ctx)
			participants = t.enlisted() // Flush may have enlisted more
		}
	}
	if err == nil {
		err = t.flushPhase(ctx, participants, phaseClaim)
	}
	participants = t.moveStage(stageAppFlush, stageFlush)
	return participants, err
}

// enlisted returns the participants that t has by now.
func (t *transaction) enlisted() []*Txn {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	return t.participants
}

// moveStage moves t from one stage to another, unless Close has ended it, and returns its
// participants.
func (t *transaction) moveStage(from, to stage) []*Txn {
	t.s.mu.Lock()
	defer t.s.mu.Unlock()
	if t.stage == from {
		t.stage = to
	}
	return t.participants
}

// sealLocked blocks further work on t before it is committed. s.mu is held.
func (s *Session) sealLocked(op string, t *transaction) (drain, error) {
	if s.state != StateInTransaction {
		return drain{}, s.failedMeanwhileErrorLocked(op)
	}
	if err := t.interruptedLocked(); err != nil {
		return drain{}, s.newErrorLocked(op, isNeverSent, false, err)
	}
	t.stage = stageSealed
	return t.drainLocked(drained), nil
}

// interruptedLocked returns an error if a call that adds work to t was interrupted and
// has not been retried, which blocks a commit. s.mu is held.
func (t *transaction) interruptedLocked() error {
	offsets := t.interruptedOffsetsLocked()
	switch {
	case len(offsets) > 0:
		return offsets[0].commitError()
	case len(t.interruptedAcks) > 0:
		return errAcksInterrupted
	}
	return nil
}

// flushFailed distinguishes a flush that ctx interrupted, after which Commit may be
// called again, from one that failed, after which only Abort may.
func (s *Session) flushFailed(ctx context.Context, op string, err error) error {
	s.mu.Lock()
	defer s.unlockAndNotify()
	if s.state != StateInTransaction {
		return s.failedMeanwhileErrorLocked(op)
	}
	isInterrupted := ctx.Err() != nil && (errors.Is(err, ctx.Err()) || errors.Is(err, context.Cause(ctx)))
	if isInterrupted {
		if cause := context.Cause(ctx); !errors.Is(err, cause) {
			err = fmt.Errorf("%w: %w", cause, err)
		}
		return s.newErrorLocked(op, isNeverSent, false, err)
	}
	return s.moveLocked(statemachine.Fail, op, isAbortable|isNotCommitted|isNeverSent, false, err)
}

// failedMeanwhileErrorLocked returns the error for a call that was legal when it began, but whose
// transaction has since failed because of a participant or a late response. s.mu is held.
func (s *Session) failedMeanwhileErrorLocked(op string) error {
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
	for _, p := range d.participants {
		if err := p.p.Discard(ctx); err != nil {
			return err
		}
	}
	t.moveStage(stageFlush, stageSealed)
	return nil
}

func hasPreCommitCheck(participants []*Txn) bool {
	return slices.ContainsFunc(participants, func(p *Txn) bool { return p.phase == PhaseVerify })
}

// preCommitCheck calls the PhaseVerify participants before each attempt to send a commit,
// because coordinator lookups and failed connections can outlast an earlier check. It
// does nothing once a commit may have been sent.
func (s *Session) preCommitCheck(ctx context.Context, t *transaction, participants []*Txn) error {
	if !hasPreCommitCheck(participants) {
		return nil
	}
	s.mu.Lock()
	if t.ending >= committing || s.state != StateInTransaction {
		s.mu.Unlock()
		return nil
	}
	t.stage = stagePreCommit
	s.mu.Unlock()
	err := t.flushPhase(ctx, participants, PhaseVerify)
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
