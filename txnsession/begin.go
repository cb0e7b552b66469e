package txnsession

import (
	"context"
	"strings"
	"time"

	"github.com/ktxn/ktxn/internal/statemachine"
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
	ctx, done := s.bound(ctx)
	defer done()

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
	s.markers.start(s)
	s.startHeartbeatsLocked(t)
	return nil
}

// markerWait holds back the first work of a transaction until the coordinator has written
// the markers of the last one. A broker that finds them missing would sleep for 20 ms
// (add.partitions.to.txn.retry.backoff.ms) before it looks again.
type markerWait struct {
	written chan struct{} // closed when they are, or when markerWaitLimit is over
	started bool
}

const (
	// markerWaitLimit bounds how long work is held back. After that the broker's own
	// CONCURRENT_TRANSACTIONS is retried like any other.
	markerWaitLimit = time.Second
	// markerPolls questions follow one another without a pause: a round trip takes long
	// enough, and the runtime's timers are no finer than a millisecond when all is idle.
	markerPolls = 6
)

func newMarkerWait() *markerWait { return &markerWait{written: make(chan struct{})} }

// start begins to ask the coordinator. Begin calls it, not the Commit before: a session that
// commits only once sends no more than its EndTxn. s.mu is held.
func (m *markerWait) start(s *Session) {
	if m == nil || m.started {
		return
	}
	m.started = true
	s.work.Go(func() {
		defer close(m.written)
		ctx, cancel := context.WithTimeout(s.closing, markerWaitLimit)
		defer cancel()
		wait := time.Millisecond
		for asked := 1; ; asked++ {
			state, err := s.describe(ctx)
			if err != nil || !strings.HasPrefix(state.State, "Prepare") {
				return
			}
			if asked < markerPolls {
				continue
			}
			select {
			case <-time.After(wait):
			case <-ctx.Done():
				return
			}
			wait = min(2*wait, 10*time.Millisecond)
		}
	})
}

// wait waits until the markers are written, unless ctx or the transaction ends before.
func (m *markerWait) wait(ctx, txn context.Context) error {
	if m == nil {
		return nil
	}
	select {
	case <-m.written:
		return nil
	default:
	}
	select {
	case <-m.written:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-txn.Done():
		return context.Cause(txn)
	}
}

// awaitMarkers waits until the markers of the last transaction are written.
func (s *Session) awaitMarkers(ctx context.Context) error {
	s.mu.Lock()
	m := s.markers
	m.start(s)
	s.mu.Unlock()
	return m.wait(ctx, s.closing)
}
