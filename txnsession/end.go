package txnsession

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/statemachine"
)

// HookTxnEnd is called when the outcome of a transaction is decided, or can no
// longer be found out. Register it like [HookStateChange]. It must be fast.
type HookTxnEnd interface {
	// OnTxnEnd is passed the verdict, the time since Begin (or Resume), and
	// the error, if any, of the call that ended the transaction.
	OnTxnEnd(transactionalID string, v Verdict, age time.Duration, err error)
}

// Commit commits the transaction. It flushes the participants, sends EndTxn and
// waits for the coordinator's answer, which comes when the commit is durable.
// Legal in StateInTransaction, StatePrepared and, to resolve an earlier Commit,
// StateCommitting.
//
//   - nil: committed. You may call Begin again.
//   - [IsNotCommitted]: the transaction is not committed and never will be. The
//     session is in StateAbortableError (call Abort, then Begin, or one
//     Initialize) or, if it was fenced, in StateFatalError.
//   - [NeverSent]: ctx ended during the flush or before the request was sent.
//     The session is still in StateInTransaction but accepts no more work. Call
//     Commit again, or Abort.
//   - [IsOutcomeUnknown], every other error: the session stays in
//     StateCommitting. Call Commit again (the request is idempotent), or
//     Outcome. Abort and Begin are refused.
//
// ctx limits how long Commit waits and retries, not the transaction. A second
// Commit joins one that is running; an Abort is refused. If a Commit that
// joined is cut short and the first one then ends the transaction, calling
// Commit again is refused: ask Outcome. A transaction without any work is
// committed without a request.
func (s *Session) Commit(ctx context.Context) error {
	return s.end(ctx, "commit", statemachine.CallCommit, true)
}

// Abort aborts the transaction. The participants drop what is unsent and wait
// for what is in flight, then EndTxn is sent. Legal in StateInTransaction,
// StatePrepared, StateAbortableError and, to resolve an earlier Abort,
// StateAborting. It is refused while a commit is unresolved.
//
// Every error is [IsNotCommitted]: nothing of the transaction will become
// visible. The exception is a prepared transaction, which another process may
// commit. If the error is also [IsOutcomeUnknown], call Abort again. ctx limits
// the wait. If it ends before the request is sent, the session is in
// StateAbortableError, because the participants may have dropped work.
func (s *Session) Abort(ctx context.Context) error {
	return s.end(ctx, "abort", statemachine.CallAbort, false)
}

// end is Commit or Abort: it waits until it alone may move the session, has the
// participants finish, and sends EndTxn until decide knows what became of it.
func (s *Session) end(ctx context.Context, op string, call statemachine.Call, commit bool) error {
	s.mu.Lock()
	t := s.txn
	joins := s.busy && s.running == call
	opposed := s.busy && (s.running == statemachine.CallCommit || s.running == statemachine.CallAbort) && !joins
	if opposed || !joins && !s.legalLocked(call) || t == nil {
		defer s.mu.Unlock()
		return s.stateErrorLocked(op)
	}
	if !s.trySlotLocked(call) {
		s.mu.Unlock()
		if err := s.slot(ctx, call, op); err != nil {
			return s.joinFailed(op, t, joins, commit, err)
		}
		s.mu.Lock()
	}
	defer s.releaseSlot()
	if done, err := s.endedMeanwhileLocked(op, t, call, commit); done {
		s.mu.Unlock()
		return err
	}
	d, err := s.beginEndLocked(op, commit)
	s.mu.Unlock()
	if err != nil {
		return err
	}
	return s.endWithSlot(s.bound(ctx), op, t, commit, d)
}

// endedMeanwhileLocked reports whether the call that this one has waited for leaves it
// nothing to do, and then the result. s.mu is held.
func (s *Session) endedMeanwhileLocked(op string, t *transaction, call statemachine.Call, commit bool) (done bool, err error) {
	if s.txn != t || t.stage == stageEnded {
		// An abort of nothing may have dropped what had not become work yet.
		if t.verdict == Nothing && (t.ending == committing || !commit) || t.verdict == Committed && commit || t.verdict == Aborted && !commit {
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

// joinFailed is the error of a call whose context ended while it waited for another: if
// that one ends t the same way, what it has sent is this one's too.
func (s *Session) joinFailed(op string, t *transaction, joins, commit bool, err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	sent := t.worked && (t.ending == committing && commit || t.ending == aborting && !commit)
	var e *Error
	if !joins && !sent || !errors.As(err, &e) {
		return err
	}
	f := e.flags
	if sent {
		f = isUnknown
	}
	if !commit && !t.prepared {
		f |= isNotCommitted
	}
	return s.errorLocked(op, f, sent, e.Err)
}

// endWithSlot commits or aborts t; the caller holds the slot and has called beginEndLocked.
func (s *Session) endWithSlot(ctx context.Context, op string, t *transaction, commit bool, d drain) (err error) {
	switch d.how {
	case needFlush:
		if d, err = s.flush(ctx, op, t, d); err != nil {
			return err
		}
	case needDiscard:
		if err := s.discard(ctx, t, d); err != nil {
			return s.discardFailed(op, err)
		}
		s.mu.Lock()
		if s.state == StateFatalError {
			defer s.mu.Unlock()
			return s.stateErrorLocked(op) // a participant's late answer was a fence
		}
		d = t.drainLocked(drained)
		s.mu.Unlock()
	}
	if !d.worked {
		if commit {
			if err := s.lastLook(ctx, t, d.parts); err != nil {
				return s.flushFailed(ctx, op, err)
			}
		}
		return s.endWithoutWork(op, t, commit)
	}
	for attempt := 1; ; attempt++ {
		r, err := s.tryEnd(ctx, op, t, commit, d.parts)
		if err != nil {
			return err
		}
		if again, err := s.finish(op, t, commit, r, attempt == maxAttempts); !again {
			return err
		}
	}
}

// maxAttempts is how often EndTxn is sent if the coordinator refuses it and shows the
// transaction as open all the same.
const maxAttempts = 5

// discardFailed leaves a transaction whose participants have dropped some of its work: it
// must not be committed any more.
func (s *Session) discardFailed(op string, err error) error {
	s.mu.Lock()
	defer s.unlockAndTell()
	if s.state == StateFatalError {
		return s.stateErrorLocked(op)
	}
	e := s.moveLocked(statemachine.Fail, op, isAbortable|isNotCommitted|isNeverSent, false, fmt.Errorf("an abort was interrupted: %w", err))
	e.Err = err // the caller knows what it called
	return e
}

// tryEnd sends EndTxn and, if the answer does not decide, finds out what became of the
// transaction. An error means that nothing was sent, because of a participant or of Close.
func (s *Session) tryEnd(ctx context.Context, op string, t *transaction, commit bool, parts []*Txn) (reply, error) {
	if r := s.checkBeforeEnd(ctx, t, commit); r != nil {
		return *r, nil
	}
	res, r, err := s.sendEnd(ctx, op, t, commit, parts)
	switch {
	case err != nil:
		return reply{}, err
	case r != nil:
		return *r, nil
	}
	return s.readEnd(ctx, t, res), nil
}
