package txnsession

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/statemachine"
)

// Commit and Abort take the same four steps: they drain the participants, send EndTxn, decide what the response means,
// and finish by applying that conclusion to the session. The map in session.go names the file of each step.
//
// If the epoch may be another transaction's by now, resume_check.go first queries the coordinator.
// If the coordinator may have forgotten a partition, end_forgotten.go adds it again before each EndTxn.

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
//   - [IsNotCommitted]: the transaction is not committed and never will be. Call Abort
//     or Initialize, then Begin, unless the error is [IsFatal] or the session was resumed.
//     If you have saved the transaction, producer.Redo writes its records again.
//   - [IsOutcomeUnknown]: the transaction may be committed. If the session is in
//     StateCommitting, call Commit again (the request is idempotent); Abort and Begin
//     are rejected. After [IsFatal] or [ErrClosed], call Outcome instead. Stop retrying
//     after [ErrOutcomeLost].
//   - [NeverSent] alone, with [ErrState] or [ErrClosed]: the call was rejected, and an
//     immediate retry fails in the same way. An earlier Commit may have succeeded, so
//     call Outcome before you redo the work.
//   - [NeverSent] alone, with ctx's error: ctx was done before the request was sent.
//     The transaction is still open but accepts no more work. Call Commit again with
//     a new context, or Abort.
//
// The [errors reference] lists the predicates for each state.
//
// ctx limits how long Commit waits and retries, not the transaction. A transaction
// without any work is committed without a request.
//
// While a Commit is running, an Abort is rejected, and a second Commit waits for the
// result of the first. Suppose the second call's context is canceled, and the first call
// then ends the transaction. Nothing is left to commit, so a further Commit is rejected.
// Call [Session.Outcome] to learn the result.
//
// On Kafka 3.0 to 3.6, if a request with offsets got no response, Commit takes up to 5 s
// longer: it bumps the epoch afterward, so that the broker rejects a delayed copy.
//
// [errors reference]: https://github.com/ktxn/ktxn/blob/main/docs/reference/errors.md
func (s *Session) Commit(ctx context.Context) error {
	began := time.Now()
	err := s.end(ctx, "commit", statemachine.CallCommit, true)
	if IsNotCommitted(err) {
		err = s.adviseRedo(err)
	}
	transport.CallHooks(s.tc, func(h HookCommit) { h.OnCommit(s.id, time.Since(began), err) })
	return err
}

// Abort aborts the transaction. The participants drop unsent work and wait for
// in-flight requests, then EndTxn is sent. Legal in StateInTransaction,
// StatePrepared, StateAbortableError and, to resolve an earlier Abort,
// StateAborting. It is rejected while a commit is unresolved.
//
// Redo the work only if Abort returns nil or an error that is [IsNotCommitted]. After
// any other error, the transaction's records may be or become visible. For example, Abort
// does not stop a Commit that is running or got no response, and another process may
// commit a prepared transaction.
//
// After [IsOutcomeUnknown], call Abort again if the session is in StateAborting. In
// StateCommitting, call Commit to learn the outcome. After [IsFatal] or [ErrClosed],
// call Outcome.
//
// ctx limits the wait. If it is canceled before the request is sent, the session is in
// StateAbortableError, because the participants may have dropped work. A prepared
// transaction has no work to drop, and stays in StatePrepared.
//
// If Abort fails without being rejected, the next Begin finishes the abort. So you may
// defer Abort with a context that could be done by then. Until that Begin, consumers
// wait for the transaction, at most for its timeout. Ignore the error of a deferred
// Abort, since that call is rejected after a successful Commit.
//
// On Kafka 3.0 to 3.6, if a write has got no response, Abort bumps the epoch instead of
// sending EndTxn, so that the write cannot arrive later. It then also waits for the markers.
func (s *Session) Abort(ctx context.Context) error {
	return s.end(ctx, "abort", statemachine.CallAbort, false)
}

// end implements Commit and Abort. It takes the slot, drains the participants, and sends
// EndTxn until decide reaches a conclusion.
func (s *Session) end(ctx context.Context, op string, call statemachine.Call, commit bool) error {
	s.mu.Lock()
	if s.isFromFailedDo(ctx) {
		defer s.mu.Unlock()
		return s.failedDoErrorLocked(op)
	}
	s.noteEndCallLocked()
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
	if err := s.endAtCoordinator(ctx, op, t, commit, d.participants); err != nil {
		return err
	}
	if commit && d.hasOffsetDoubts {
		s.fenceDelayedOffsets(ctx, t)
	}
	return nil
}

// endAtCoordinator sends EndTxn until decide reaches a conclusion.
func (s *Session) endAtCoordinator(ctx context.Context, op string, t *transaction, commit bool, participants []*Txn) error {
	for attempt := 1; ; attempt++ {
		r, err := s.tryEnd(ctx, op, t, commit, participants)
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
	if !commit && s.needsFencingAbort(ctx, t) {
		if r := s.tryFencingAbort(ctx, t); r != nil {
			return *r, nil
		}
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
