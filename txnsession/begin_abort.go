package txnsession

import (
	"context"
	"slices"

	"github.com/ktxn/ktxn/internal/statemachine"
)

// A service usually calls Abort once, with the context of a request, and ignores the error. If that
// context is done, the transaction stays open, and no later request would end it. Begin therefore
// finishes an abort that the application has requested.
//
// Begin decides nothing itself. If it aborted any failed transaction, a caller that has missed the
// failure would continue without the lost work. If it resolved a commit, nobody would learn the outcome.

// abortRequest records that an Abort was accepted for a transaction. A later Commit or Prepare withdraws it.
type abortRequest struct {
	isMade      bool // an Abort was accepted, and has not been withdrawn
	wasPrepared bool // the transaction was already prepared when the Abort was accepted
}

// requestAbortLocked records that an Abort of t was accepted. It closes the gate, or the next Begin would abort
// later records without a report. s.mu is held.
func (t *transaction) requestAbortLocked() {
	t.closeGateLocked()
	t.s.aborts.Add()
	t.abortRequest = abortRequest{isMade: true, wasPrepared: t.isPrepared()}
}

// isAbortRequestedLocked reports whether the application's last decision about t is to abort it. s.mu is held.
func (t *transaction) isAbortRequestedLocked() bool {
	// An Abort can run out of time while it waits for a Prepare, whose caller then stores the transaction.
	isPreparedSince := t.isPrepared() && !t.abortRequest.wasPrepared
	return t.abortRequest.isMade && !isPreparedSince
}

// hasUnfinishedAbortLocked reports whether Begin is legal, but must first finish an abort. s.mu is held.
func (s *Session) hasUnfinishedAbortLocked() bool {
	if s.state == StateReady || s.state == StateUninitialized {
		return false
	}
	return statemachine.May(statemachine.State(s.state), s.kindLocked(), statemachine.CallBegin)
}

// finishRequestedAbort does for Begin what a further Abort would do, if one has failed. It holds the slot
// as an Abort, so that a concurrent Abort joins it and a concurrent Commit is rejected.
func (s *Session) finishRequestedAbort(ctx context.Context) error {
	s.mu.Lock()
	if !s.hasUnfinishedAbortLocked() {
		s.mu.Unlock()
		return nil
	}
	if s.busy {
		// The running call may be waiting for a promise or a participant that has called Begin.
		defer s.mu.Unlock()
		e := s.stateErrorLocked(opBegin)
		e.Allowed = slices.DeleteFunc(e.Allowed, func(call string) bool { return call == statemachine.CallBegin.String() })
		return e
	}
	if !s.trySlotLocked(statemachine.CallAbort) {
		if err := s.awaitSlotLocked(ctx, statemachine.CallAbort, opBegin); err != nil {
			s.mu.Unlock()
			return err
		}
	}
	defer s.releaseSlot()
	if !s.hasUnfinishedAbortLocked() { // another call had the slot first
		s.mu.Unlock()
		return nil
	}
	return s.endAndUnlock(ctx, opBegin, false)
}
