package txnsession

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/txn/owner"
)

// replace installs a new session that inherits the old one's identity.
//
// This prevents the following sequence: a newer process takes over the IDs, a caller in
// this process closes its session, and the replacement fences the newer process
// (TestPoolDoesNotFenceItsSuccessor).
//
// The new session also inherits the tenure, by which it tells the effects of the old
// session's requests from a successor's, and the yield, so that its first Begin still
// waits for a successor if the old session's would have.
func (p *Pool) replace(id *poolID, released time.Time) error {
	old := id.session
	if err := old.Err(); mayHaveSuccessor(err) {
		return err
	}
	ctx := p.lending
	if old.leftOpen().mustEnd() {
		ctx = p.ending
	}
	ident, isConfirmed, err := old.identityToPassOn(ctx, released)
	if err == nil && isConfirmed {
		err = old.abortUnopened(p.lending, ident)
	}
	if err != nil {
		return err
	}
	_ = old.closeWithin(ctx) // It is closed whatever the error.
	s, err := New(p.nc, old.id, p.opts...)
	if err != nil {
		return err
	}
	s.useForPool(len(p.ids))
	old.mu.Lock()
	s.aborts = old.aborts
	s.ident = ident
	s.tenure = old.tenure
	s.yield = old.yield
	old.mu.Unlock()
	if err := p.install(id, s); err != nil {
		return errors.Join(err, s.closeWithin(ctx))
	}
	return p.initializeID(p.lending, id, s)
}

// install makes s the session of id. It fails if the pool has stopped lending, since Close might then miss s.
func (p *Pool) install(id *poolID, s *Session) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.stoppedLocked("release"); err != nil {
		return err
	}
	id.session = s
	return nil
}

// identityToPassOn returns the identity that the replacement of s initializes with, and whether the coordinator has
// confirmed it. It fails while the last transaction of s may be open, since Initialize would abort that.
func (s *Session) identityToPassOn(ctx context.Context, released time.Time) (_ identity, isConfirmed bool, _ error) {
	// The end of a repair bumps the epoch, which would later look like a takeover.
	if err := s.ledger.FinishRepair(ctx); err != nil {
		return coordinator.NoIdentity, false, err
	}
	s.mu.Lock()
	held := s.ident
	s.mu.Unlock()
	var found finding
	var err error
	left := s.leftOpen()
	if left.mayBeOpen {
		found, err = s.endLeftOpen(ctx, left, released)
	} else {
		found.owner, found.now, err = s.whoOwns(ctx, held)
	}
	cannotDescribe := transport.CannotDescribe(err)
	switch {
	case found.owner == owner.Other:
		return coordinator.NoIdentity, false, s.newError("release", isFenced|isFatal, false, kerr.ProducerFenced)
	case found.owner == owner.Unknowable,
		cannotDescribe && errors.Is(s.Err(), errEpochRejected): // a new session would be rejected too
		return coordinator.NoIdentity, false, s.newError("release", isFatal, false, errOwnerUnknown)
	case found.owner == owner.Nobody:
		// A coordinator accepts any identity for an ID that it does not know. Without
		// one, a retry would take the ID from a successor that took over meanwhile.
		return held, false, nil
	case err != nil && !cannotDescribe:
		return coordinator.NoIdentity, false, err
	case found.owner == owner.Us:
		return found.now, true, s.checkProducerIDStays(ctx, found.now)
	}
	// A newer epoch may be a successor's. Initialize checks again, and then reports a
	// fence.
	return held, false, nil
}

// checkProducerIDStays fails if now, an identity that the coordinator has reported, may be temporary. While Kafka ends
// a transaction of the last epoch, it reports the epoch after that, and then a new producer ID. A replacement that held
// the former would take the latter for a successor's.
func (s *Session) checkProducerIDStays(ctx context.Context, now identity) error {
	if now.Epoch <= coordinator.LastEpoch {
		return nil
	}
	st, err := coordinator.DescribeConfirmed(ctx, s.tc, s.id)
	if err != nil {
		return err
	}
	if st.IsEnding() || st.Identity() != now {
		return errNotSeenEnded
	}
	return nil
}

// abortUnopened aborts the last transaction of s if it ran under TV2, and the coordinator still has its identity, now.
// That bumps the epoch, and so prevents this sequence:
//
//  1. A request of the transaction is delayed in the network, and the abort in Close is lost.
//  2. The replacement of s inherits the epoch, but does not know the transaction.
//  3. The request arrives and opens the transaction.
//  4. The coordinator aborts it, and the replacement takes the new epoch for a successor's.
//
// Passing the transaction on would explain that epoch too. But the replacement could then mistake a successor's open
// transaction for it, and abort that with its InitProducerId. EndTxn compares the epochs first.
//
// The abort is only a precaution. It is given up after a final error, and when lending is done: no replacement follows then.
func (s *Session) abortUnopened(lending context.Context, now identity) error {
	left := s.leftOpen()
	mayOpenLate := left.mayBeOpen && left.txn.tv2() && left.txn.ident == now
	if !mayOpenLate || left.mayCommit() {
		return nil
	}
	// After a downgrade to version 0, this request would block the ID until its coordinator restarts.
	version, err := s.tc.TransactionVersion(lending, s.id, true)
	hasTV2 := err == nil && version >= 2
	if !hasTV2 {
		return nil
	}
	res := s.tc.LaneOf(s.id).Do(lending, coordinator.EndUnderTV2(s.id, now, false))
	if res.Err == nil || mayBeFence(res.Err) {
		return errNotSeenEnded // The next step checks whose the new epoch is.
	}
	return nil
}

// endLeftOpen looks up the outcome of a transaction, and returns no error if the ID may
// be initialized. If the transaction is open and not prepared, endLeftOpen ends it for s.
func (s *Session) endLeftOpen(ctx context.Context, left leftTransaction, released time.Time) (finding, error) {
	t := left.txn
	found, err := s.inquire(ctx, t)
	switch {
	case err != nil:
		return finding{}, err
	case found.mayBeTimingOut:
		// Only s has the transaction that explains the new epoch, so a replacement would report a takeover. Any
		// other unclear owner must be left to the replacement, whose InitProducerId may be what settles it.
		return found, errNotSeenEnded
	case found.Verdict == Unknown:
		epochBumped := found.owner != owner.Unclear && found.now != t.ident
		timedOut := !s.cfg.twoPhase && time.Since(released) > left.timeout
		switch {
		case epochBumped, timedOut:
			return found, nil
		case found.cannotDescribe && !left.prepared:
			return found, s.endUndescribed(ctx, left)
		case left.mayCommit():
			return found, errNotSeenEnded
		}
		return found, nil
	case found.Verdict != Open:
		return found, nil
	case left.prepared:
		return found, errStillPrepared
	case s.needsFencingAbort(ctx, t):
		next, res := s.sendFencingAbort(ctx, t)
		return finding{owner: owner.Us, now: next}, res.Err
	}
	if err := s.resumeAndEnd(ctx, left); err != nil && !IsFenced(err) { // The next step checks the owner.
		return found, err
	}
	return found, errNotSeenEnded
}

// endUndescribed is endLeftOpen before Kafka 3.0, where nothing reports a transaction as open. The response to its end may
// be the only evidence. An abort cannot be left to the next Initialize, because a pool that is closing sends none.
func (s *Session) endUndescribed(ctx context.Context, left leftTransaction) error {
	err := s.resumeAndEnd(ctx, left)
	hasNothingOpen := mayBeFence(err) || errors.Is(err, kerr.InvalidTxnState)
	switch {
	case hasNothingOpen && !left.commitUnresolved:
		return nil // Initialize checks the owner
	case IsFenced(err):
		return errNotSeenEnded
	}
	return err
}

// resumeAndEnd repeats the unresolved commit of a transaction of s, or else aborts it.
func (s *Session) resumeAndEnd(ctx context.Context, left leftTransaction) error {
	t := left.txn
	// AllowResumeOldRules is safe here: s begins no later transaction with this epoch.
	open := PreparedTxn{TransactionalID: s.id, ProducerID: t.ident.ID, ProducerEpoch: t.ident.Epoch, TransactionVersion: t.version}
	r, err := ResumePrepared(s.nc, open, AllowResumeOldRules())
	if err != nil {
		return err
	}
	end := r.Abort
	if left.commitUnresolved {
		end = r.Commit
	}
	err = end(ctx)
	_ = r.closeWithin(ctx) // A resumed session sends nothing when it is closed.
	return err
}
