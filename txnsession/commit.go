package txnsession

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/statemachine"
)

// Commit and Abort take the same path, through five files:
//
//	commit.go   admits the call, and runs the steps below
//	drain.go    closes the gate, and has the participants flush or discard their work
//	endtxn.go   sends EndTxn, and reads the response
//	decide.go   draws a conclusion from the response, without I/O
//	finish.go   applies that conclusion to the session
//
// If the epoch may be another transaction's by now, resume_check.go first queries the coordinator.

// HookTxnEnd is called when the outcome of a transaction is decided, or can no longer be
// determined. Register it like [HookStateChange]. It must be fast.
type HookTxnEnd interface {
	// OnTxnEnd is passed the verdict, the time since Begin (or Resume), and
	// the error, if any, of the call that ended the transaction.
	OnTxnEnd(transactionalID string, v Verdict, age time.Duration, err error)
}

// HookCommit is called when a call of Commit returns, including those that a pool, a
// committer, a loop or a sink makes. Register it like [HookStateChange]. It must be fast.
type HookCommit interface {
	// OnCommit is passed how long the call took, and its error.
	OnCommit(transactionalID string, took time.Duration, err error)
}

// Commit commits the transaction. It flushes the participants, sends EndTxn and
// waits for the coordinator's response, which comes when the commit is durable.
// Legal in StateInTransaction, StatePrepared and, to resolve an earlier Commit,
// StateCommitting.
//
//   - nil: committed. You may call Begin again.
//   - [IsNotCommitted]: the transaction is not committed and never will be. The session
//     is in StateAbortableError (call Abort or Initialize, then Begin) or, if it was
//     fenced, in StateFatalError.
//   - [NeverSent] alone: ctx was canceled during the flush or before the request was sent.
//     The session is still in StateInTransaction but accepts no more work. Call
//     Commit again, or Abort.
//   - [IsOutcomeUnknown], every other error: the session stays in
//     StateCommitting. Call Commit again (the request is idempotent), or
//     Outcome. Abort and Begin are rejected.
//
// ctx limits how long Commit waits and retries, not the transaction. A transaction
// without any work is committed without a request.
//
// While a Commit is running, an Abort is rejected, and a second Commit waits for the
// result of the first. Suppose the second call's context is canceled, and the first call
// then ends the transaction. Nothing is left to commit, so a further Commit is rejected.
// Call [Session.Outcome] to learn the result.
func (s *Session) Commit(ctx context.Context) error {
	began := time.Now()
	err := s.end(ctx, "commit", statemachine.CallCommit, true)
	transport.CallHooks(s.tc, func(h HookCommit) { h.OnCommit(s.id, time.Since(began), err) })
	return err
}

// Abort aborts the transaction. The participants drop unsent work and wait for
// in-flight requests, then EndTxn is sent. Legal in StateInTransaction,
// StatePrepared, StateAbortableError and, to resolve an earlier Abort,
// StateAborting. It is rejected while a commit is unresolved.
//
// Every error is [IsNotCommitted]: nothing of the transaction will become
// visible. The exception is a prepared transaction, which another process may
// commit. If the error is also [IsOutcomeUnknown], call Abort again. ctx limits
// the wait. If it is canceled before the request is sent, the session is in
// StateAbortableError, because the participants may have dropped work.
//
// If Abort fails without being rejected, the next Begin finishes the abort. So you may
// defer Abort with a context that could be done by then. Until that Begin, consumers
// wait for the transaction, at most for its timeout.
func (s *Session) Abort(ctx context.Context) error {
	return s.end(ctx, "abort", statemachine.CallAbort, false)
}

// end implements Commit and Abort. It takes the slot, drains the participants, and sends
// EndTxn until decide reaches a conclusion.
func (s *Session) end(ctx context.Context, op string, call statemachine.Call, commit bool) error {
	s.mu.Lock()
	if s.isFromEndedDo(ctx) {
		defer s.mu.Unlock()
		return s.endedDoErrorLocked(op)
	}
	t := s.txn
	joins := s.busy && s.running == call // this call waits for the running one, and shares its result
	isEnding := s.busy && (s.running == statemachine.CallCommit || s.running == statemachine.CallAbort)
	isAllowed := joins || !isEnding && s.legalLocked(call) // a commit and an abort exclude each other
	if !isAllowed || t == nil {
		defer s.mu.Unlock()
		return s.stateErrorLocked(op)
	}
	if !s.trySlotLocked(call) {
		if !commit {
			t.requestAbortLocked() // the wait may fail
		}
		if err := s.awaitSlotLocked(ctx, call, op); err != nil {
			defer s.mu.Unlock()
			return s.waitErrorLocked(op, t, joins, commit, err)
		}
	}
	defer s.releaseSlot()
	if done, err := s.endedMeanwhileLocked(op, t, call, commit); done {
		s.mu.Unlock()
		return err
	}
	if !commit {
		t.requestAbortLocked()
	}
	return s.endAndUnlock(ctx, op, commit)
}

// endAndUnlock commits or aborts the session's open transaction. The caller holds the slot. It is called with
// s.mu held and releases it.
func (s *Session) endAndUnlock(ctx context.Context, op string, commit bool) error {
	t := s.txn
	d, err := s.beginEndLocked(op, commit)
	s.mu.Unlock()
	if err != nil {
		return err
	}
	return s.endWithSlot(s.callContext(ctx), op, t, commit, d)
}

// endedMeanwhileLocked reports whether the call that held the slot left nothing to do,
// and if so returns the result. s.mu is held.
func (s *Session) endedMeanwhileLocked(op string, t *transaction, call statemachine.Call, commit bool) (done bool, err error) {
	if t.isOverLocked() {
		if t.hasEndedAsLocked(commit) {
			return true, nil
		}
		e := s.stateErrorLocked(op)
		e.flags |= flagIf(t.verdict == Aborted, isNotCommitted) | flagIf(t.verdict == Unknown, isUnknown)
		return true, e
	}
	if !s.legalLocked(call) {
		return true, s.stateErrorLocked(op)
	}
	return false, nil
}

// hasEndedAsLocked reports whether t's outcome is what a Commit, or else an Abort, asks for. s.mu is held.
func (t *transaction) hasEndedAsLocked(commit bool) bool {
	switch t.verdict {
	case Committed:
		return commit
	case Aborted:
		return !commit
	case Nothing: // aborting an empty transaction may have dropped records that were still buffered
		return !commit || t.ending == committing
	}
	return false
}

// waitErrorLocked returns the error for a Commit or Abort whose wait for the slot has failed with err. If
// the call that holds the slot ends t in the same way, its request counts as sent by this call too. s.mu is held.
func (s *Session) waitErrorLocked(op string, t *transaction, joins, commit bool, err error) error {
	wanted := aborting
	if commit {
		wanted = committing
	}
	sent := t.hasWork && t.ending == wanted
	sharesResult := joins || sent
	var e *Error
	if !sharesResult || !errors.As(err, &e) {
		return err
	}
	f := e.flags
	if sent {
		f = isUnknown
	}
	if !commit && !t.isPrepared() {
		f |= isNotCommitted
	}
	return s.newErrorLocked(op, f, sent, e.Err)
}

// endWithSlot commits or aborts t; the caller holds the slot and has called beginEndLocked.
func (s *Session) endWithSlot(ctx context.Context, op string, t *transaction, commit bool, d drain) (err error) {
	switch d.how {
	case needFlush:
		d, err = s.flush(ctx, op, t, d)
		if err != nil {
			return err
		}
	case needDiscard:
		if err := s.discard(ctx, t, d); err != nil {
			return s.discardFailed(op, err)
		}
		s.mu.Lock()
		if s.state == StateFatalError {
			defer s.mu.Unlock()
			return s.stateErrorLocked(op) // a participant's late response fenced the session
		}
		d = t.drainLocked(drained)
		s.mu.Unlock()
	}
	if !d.hasWork {
		if commit {
			if err := s.preCommitCheck(ctx, t, d.participants); err != nil {
				return s.flushFailed(ctx, op, err)
			}
		}
		return s.endWithoutWork(op, t, commit)
	}
	for attempt := 1; ; attempt++ {
		r, err := s.tryEnd(ctx, op, t, commit, d.participants)
		if err != nil {
			return err
		}
		again, err := s.finish(op, t, commit, r, attempt == maxAttempts)
		if !again {
			return err
		}
	}
}

// maxAttempts limits EndTxn attempts when the coordinator rejects the request but still
// reports the transaction as open.
const maxAttempts = 5

// discardFailed makes the transaction abortable: participants have dropped some of its
// work, so it must not be committed.
func (s *Session) discardFailed(op string, err error) error {
	s.mu.Lock()
	defer s.unlockAndNotify()
	if s.state == StateFatalError {
		return s.stateErrorLocked(op)
	}
	e := s.moveLocked(statemachine.Fail, op, isAbortable|isNotCommitted|isNeverSent, false, fmt.Errorf("an abort was interrupted: %w", err))
	e.Err = err // the caller knows what it called
	return e
}

// tryEnd sends EndTxn and, if the response is inconclusive, looks up the outcome. An
// error means that nothing was sent, because of a participant or of Close.
func (s *Session) tryEnd(ctx context.Context, op string, t *transaction, commit bool, participants []*Txn) (reply, error) {
	if r := s.checkBeforeEnd(ctx, t, commit); r != nil {
		return *r, nil
	}
	res, r, err := s.sendEnd(ctx, op, t, commit, participants)
	switch {
	case err != nil:
		return reply{}, err
	case r != nil:
		return *r, nil
	}
	return s.readEnd(ctx, t, res), nil
}

// drain describes what must happen before EndTxn may be sent, along with a snapshot of
// the transaction.
type drain struct {
	how          drainKind
	idle         <-chan struct{} // closed once no call is adding work; nil if none is
	participants []*Txn
	hasWork      bool // the transaction may be registered with the coordinator; otherwise no EndTxn is needed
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
	return drain{how: how, idle: t.idleLocked(), participants: t.participants, hasWork: t.hasWork}
}

// flush flushes every participant. Afterward no work can be added, and the transaction
// may be prepared or committed if the pre-commit check passes.
func (s *Session) flush(ctx context.Context, op string, t *transaction, d drain) (drain, error) {
	err := await(ctx, d.idle)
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
	switch {
	case len(t.interruptedOffsets) > 0:
		return errOffsetsInterrupted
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
