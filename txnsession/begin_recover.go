package txnsession

import (
	"context"

	"github.com/ktxn/ktxn/internal/statemachine"
)

// Before Begin opens a transaction, it recovers from whatever has gone wrong since the last Begin. A healthy session
// needs none of these steps:
//
//  1. If an Abort has failed, it finishes that abort (begin_abort.go).
//  2. If the last Begin has failed in step 5, it reinitializes the session.
//  3. If another process may be taking over the ID, it waits for that process (owner_yield.go).
//  4. If there was an outage, it checks for lost markers and repairs them (lostmarker.go).
//  5. If the epoch must not be used again, it reinitializes the session (begin_epoch.go).
//  6. If it has waited in step 3, it queries the owner of the ID, unless step 5 has done so.

// recoverAndTakeSlot runs these steps. If it returns nil, the caller holds the slot.
func (s *Session) recoverAndTakeSlot(ctx context.Context) error {
	if err := s.finishRequestedAbort(ctx); err != nil {
		return err
	}
	if err := s.takeSlot(ctx, statemachine.CallBegin, opBegin); err != nil {
		return err
	}
	hasRecovered := false
	defer func() {
		if !hasRecovered { // a step has failed, or a hook has panicked
			s.releaseSlot()
		}
	}()
	err := s.recoverWithSlot(s.callContext(ctx))
	hasRecovered = err == nil
	return err
}

// recoverWithSlot runs steps 2 to 6.
func (s *Session) recoverWithSlot(ctx context.Context) error {
	neverSent := func(err error) error { return s.newError(opBegin, isNeverSent, false, err) }
	if s.State() == StateUninitialized {
		if err := s.initialize(ctx, opBegin, false, nil); err != nil {
			return err
		}
	}

	s.mu.Lock()
	wasPreTV2 := s.txnVersion < 2
	yields := s.yield != nil
	s.mu.Unlock()
	if yields {
		if err := s.awaitSuccessor(ctx); err != nil {
			return neverSent(err)
		}
	}

	hasVersionChanged, err := s.hasVersionChanged(ctx, wasPreTV2)
	if err != nil {
		return neverSent(err)
	}
	if !hasVersionChanged {
		if err := s.ledger.BeforeBegin(ctx); err != nil {
			return neverSent(err)
		}
	}

	needsNewEpoch, err := s.needsNewEpoch(ctx)
	switch {
	case err != nil:
		return neverSent(err)
	case needsNewEpoch, hasVersionChanged:
		s.mu.Lock()
		s.beginInitializes = true
		s.mu.Unlock()
		return s.initialize(ctx, opBegin, false, nil)
	case yields:
		return s.failIfTakenOver(ctx)
	}
	return nil
}
