package txnsession

import (
	"context"

	"github.com/ktxn/ktxn/internal/statemachine"
	"github.com/ktxn/ktxn/internal/transport"
)

// Begin opens a transaction. Legal in StateReady.
//
// It usually does no I/O, because the coordinator learns of the transaction with
// its first work. Before transaction version 2 (TV2), Begin queries the current
// version first. If that has changed, or a request of an earlier transaction may
// still be in flight, Begin reinitializes the session. It can then fail like
// Initialize and leave the session in StateUninitialized. After a broker
// outage it checks for lost markers and repairs them: see [ErrLostMarker].
func (s *Session) Begin(ctx context.Context) error {
	const op = "begin"
	if err := s.take(ctx, statemachine.CallBegin, op); err != nil {
		return err
	}
	defer s.releaseSlot()
	ctx = s.bound(ctx)

	s.mu.Lock()
	preTV2, ledger := s.txnVersion < 2, s.ledger
	s.mu.Unlock()
	version, err := s.tc.TransactionVersion(ctx, s.id, preTV2)
	if err == nil && (version < 2) == preTV2 {
		err = s.repairBeforeBegin(ctx, ledger)
	}
	if err != nil {
		return s.fail(op, isNeverSent, false, err)
	}
	s.mu.Lock()
	mustInit := s.mustInit || (version < 2) != preTV2 || s.ident.epoch > lastEpoch
	s.mu.Unlock()
	if mustInit {
		if err := s.initialize(ctx, op, false, nil); err != nil {
			return err
		}
	}

	s.mu.Lock()
	defer s.unlockAndNotify()
	if s.state != StateReady || s.closeBegun {
		return s.stateErrorLocked(op)
	}
	t := s.newTransaction(s.ident, s.txnVersion)
	s.txn, t.ledger = t, ledger
	s.setState(statemachine.Begin, nil)
	s.watchMarkersLocked(t)
	s.startHeartbeatsLocked(t)
	return nil
}

// watchMarkersLocked makes the first work of t wait for the previous transaction's
// markers. It is called by Begin rather than Commit so that a session that commits only
// once sends nothing after EndTxn. s.mu is held.
func (s *Session) watchMarkersLocked(t *transaction) {
	if t.tv2() || s.markers.SharesDescribe() {
		s.markers.WatchIfRecent()
		return
	}
	// Before TV2, AddPartitionsToTxn fails immediately while markers are pending.
	// Retrying it is cheaper than a DescribeTransactions request for this session alone.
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
