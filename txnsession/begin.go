package txnsession

import (
	"context"

	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/transport"
)

// Begin opens a transaction. Legal in StateReady.
//
// It usually does no I/O, because the coordinator learns of the transaction
// with its first work. Below transaction.version 2, Begin asks for the current
// version first. If that has changed, or a request of an earlier transaction
// may still be under way, Begin initialises the session. It can then fail like
// Initialize and leave the session in StateUninitialized.
func (s *Session) Begin(ctx context.Context) error {
	const op = "begin"
	if err := s.take(ctx, statemachine.CallBegin, op); err != nil {
		return err
	}
	defer s.releaseSlot()
	ctx = s.bound(ctx)

	s.mu.Lock()
	oldRules := s.rules < 2
	s.mu.Unlock()
	version, err := s.tc.TransactionVersion(ctx, s.id, oldRules)
	if err != nil {
		return s.fail(op, isNeverSent, false, err)
	}
	s.mu.Lock()
	mustInit := s.mustInit || (version < 2) != oldRules || s.ident.epoch > lastEpoch
	s.mu.Unlock()
	if mustInit {
		if err := s.initialize(ctx, op, false, nil); err != nil {
			return err
		}
	}

	s.mu.Lock()
	defer s.unlockAndTell()
	if s.state != StateReady || s.closeBegun {
		return s.stateErrorLocked(op)
	}
	t := s.newTransaction(s.ident, s.rules)
	s.txn = t
	s.setState(statemachine.Begin, nil)
	s.watchMarkersLocked(t)
	s.startHeartbeatsLocked(t)
	return nil
}

// watchMarkersLocked has the first work of t wait for the markers of the last transaction.
// Begin calls it, not the Commit before: a session that commits only once sends no more
// than its EndTxn. s.mu is held.
func (s *Session) watchMarkersLocked(t *transaction) {
	if t.newRules() || s.markers.SharesDescribe() {
		s.markers.WatchIfRecent()
		return
	}
	// Under the old rules AddPartitionsToTxn is refused at once while markers are missing.
	// To repeat it is cheaper than a question that nobody shares.
	s.markers.Drop()
}

// awaitMarkers waits until the markers of the last transaction are written.
func (s *Session) awaitMarkers(ctx context.Context) error {
	m := s.lastMarkers()
	m.Watch()
	return m.Wait(ctx, s.closing)
}

func (s *Session) lastMarkers() *transport.Markers {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.markers
}
