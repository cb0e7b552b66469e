package txnsession

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/transport"
)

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
//   - [IsNotCommitted]: the transaction is not committed and never will be. The
//     session is in StateAbortableError (call Abort, then Begin, or one
//     Initialize) or, if it was fenced, in StateFatalError.
//   - [NeverSent] alone: ctx was canceled during the flush or before the request was sent.
//     The session is still in StateInTransaction but accepts no more work. Call
//     Commit again, or Abort.
//   - [IsOutcomeUnknown], every other error: the session stays in
//     StateCommitting. Call Commit again (the request is idempotent), or
//     Outcome. Abort and Begin are rejected.
//
// ctx limits how long Commit waits and retries, not the transaction. A second
// Commit joins one that is running; an Abort is rejected. If a Commit that joined
// is interrupted and the first one then ends the transaction, calling Commit
// again is rejected: use Outcome. A transaction without any work is committed
// without a request.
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
func (s *Session) Abort(ctx context.Context) error {
	return s.end(ctx, "abort", statemachine.CallAbort, false)
}

// end implements Commit and Abort. It takes the slot, drains the participants, and sends
// EndTxn until decide reaches a conclusion.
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

// endedMeanwhileLocked reports whether the call that held the slot left nothing to do,
// and if so returns the result. s.mu is held.
func (s *Session) endedMeanwhileLocked(op string, t *transaction, call statemachine.Call, commit bool) (done bool, err error) {
	if s.txn != t || t.stage == stageEnded {
		// Aborting an empty transaction may have dropped records that were still
		// buffered.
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

// joinFailed returns the error for a call that was canceled while waiting for another. If
// both commit or both abort, the other's request counts as sent by this call too.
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
			return s.stateErrorLocked(op) // a participant's late response fenced the session
		}
		d = t.drainLocked(drained)
		s.mu.Unlock()
	}
	if !d.worked {
		if commit {
			if err := s.preCommitCheck(ctx, t, d.parts); err != nil {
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
