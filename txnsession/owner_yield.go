package txnsession

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/txn/owner"
	"github.com/ktxn/ktxn/internal/wait"
)

// An InitProducerId that finds a transaction open only aborts it. Its retry takes the ID, provided that no
// transaction is open by then. A busy owner can prevent that forever:
//
//  1. The successor's request aborts the owner's transaction.
//  2. The coordinator reports the same as after a timeout, so the owner recovers and begins again.
//  3. The successor's retry finds that transaction open, and only aborts it.
//
// Neither process commits. So if the coordinator has aborted a transaction that cannot have timed out, the
// session yields: its next Begin waits, and then queries the owner.
//
// Failing the session instead would be wrong, since the successor may have died after its first request, or an
// operator may have aborted the transaction. An abort that could be a timeout or the session's own causes no
// wait. If it was a successor's after all, the retry aborts the next transaction, and the session yields then.

// yieldTime is far above a successor's backoff, which is 20 ms by default, and the time to write the markers.
const yieldTime = 2 * time.Second

// yield is a session's pause for a successor. The session's mu guards it.
type yield struct {
	until    time.Time // when the next Begin may stop waiting
	isLogged bool      // a Begin has already waited, so no further warning is logged

	// earlyAbort is the coordinator's identity after an unexplained abort that came before the timeout. That abort must
	// not pass for the timeout in a later call, merely because the timeout has passed during the wait.
	earlyAbort identity
}

// noteUnaskedAbortLocked records that the coordinator has aborted t without a request of the session. The next
// Begin then yields, unless t may have timed out or a loop or sink manages the session. s.mu is held.
func (s *Session) noteUnaskedAbortLocked(t *transaction) {
	mayHaveTimedOut := !s.cfg.twoPhase && s.isOverdueLocked(t.began)
	if !mayHaveTimedOut {
		s.beginYieldLocked()
	}
}

// yieldAfterAbort begins a yield for an abort that leaves the owner unknowable, and returns the end of the yield. now is
// the coordinator's identity after the abort, and isEarly says that the abort came before the timeout.
func (s *Session) yieldAfterAbort(now identity, isEarly bool) (until time.Time, yields bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.beginYieldLocked()
	if s.yield == nil {
		return time.Time{}, false
	}
	if isEarly {
		s.yield.earlyAbort = now
	}
	return s.yield.until, true
}

// beginYieldLocked begins a yield, unless the session has one. Two kinds of session never yield: a managed one is
// replaced whoever owns the ID, and a resumed one owns none. s.mu is held.
func (s *Session) beginYieldLocked() {
	neverYields := s.cfg.isManaged || s.kind.Resumed
	if s.yield == nil && !neverYields {
		s.yield = &yield{until: time.Now().Add(yieldTime), earlyAbort: coordinator.NoIdentity}
	}
}

// noteEpochBump records that the coordinator has bumped the epoch of t, although the ID is still the session's.
func (s *Session) noteEpochBump(t *transaction) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// A heartbeat can be rejected because of the session's own EndTxn or InitProducerId, or a committer's EndTxn.
	isOpen := !t.isOverLocked() && (s.state == StateInTransaction || s.state == StateAbortableError)
	if isOpen && !t.isPrepared() {
		s.noteUnaskedAbortLocked(t)
	}
}

// isUnaskedAbortLocked reports whether found, which an EndTxn of t has led to, shows an abort that the session has
// not caused. s.mu is held.
func (t *transaction) isUnaskedAbortLocked(found finding) bool {
	// Before TV2, only the coordinator's own abort bumps the epoch.
	mayBeAsked := t.ending == aborting && (t.tv2() || found.now == t.ident)
	mayBeAskedByCommitter := t.isPrepared()
	return found.Verdict == Aborted && !mayBeAsked && !mayBeAskedByCommitter
}

// awaitSuccessor waits until the session's yield is over. The caller holds the slot, and ctx is from callContext.
func (s *Session) awaitSuccessor(ctx context.Context) error {
	s.mu.Lock()
	left := time.Until(s.yield.until)
	mustLog := left > 0 && !s.yield.isLogged
	s.yield.isLogged = true
	s.mu.Unlock()
	if mustLog {
		s.tc.Logger().Log(kgo.LogLevelWarn, "the coordinator aborted a transaction before its timeout; "+
			"Begin waits, because another process may be taking over the transactional ID",
			"transactional_id", s.id, "wait", left)
	}
	return s.pause(ctx, left)
}

// pause waits for d. It fails if ctx is done or the client is closed before that.
func (s *Session) pause(ctx context.Context, d time.Duration) error {
	err := wait.SleepUnlessClosed(ctx, d, s.tc.Done())
	if errors.Is(err, wait.ErrClosed) {
		return kgo.ErrClientClosed
	}
	return err
}

// failIfTakenOver fences the session if a successor has its ID. Any other result is left to the first request of
// the next transaction. The caller holds the slot, and no marker repair is unfinished, since that bumps the epoch too.
func (s *Session) failIfTakenOver(ctx context.Context) error {
	s.mu.Lock()
	held := s.ident
	s.mu.Unlock()
	who, _, _ := s.whoOwns(ctx, held)
	s.mu.Lock()
	defer s.unlockAndNotify()
	switch {
	case who == owner.Other:
		return s.killLocked(opBegin, isFenced|isNeverSent, kerr.ProducerFenced)
	case ctx.Err() != nil:
		return s.newErrorLocked(opBegin, isNeverSent, false, context.Cause(ctx))
	}
	return nil
}
