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
	ident, err := old.identityToPassOn(ctx, released)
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

// identityToPassOn returns the identity that the replacement of s initializes with. It
// fails while the last transaction of s may be open, since Initialize would abort that.
func (s *Session) identityToPassOn(ctx context.Context, released time.Time) (identity, error) {
	// The end of a repair bumps the epoch, which would later look like a takeover.
	if err := s.ledger.FinishRepair(ctx); err != nil {
		return coordinator.NoIdentity, err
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
		return coordinator.NoIdentity, s.newError("release", isFenced|isFatal, false, kerr.ProducerFenced)
	case found.owner == owner.Unknowable,
		cannotDescribe && errors.Is(s.Err(), errEpochRejected): // a new session would be rejected too
		return coordinator.NoIdentity, s.newError("release", isFatal, false, errOwnerUnknown)
	case found.owner == owner.Nobody:
		// A coordinator accepts any identity for an ID that it does not know. Without
		// one, a retry would take the ID from a successor that took over meanwhile.
		return held, nil
	case err != nil && !cannotDescribe:
		return coordinator.NoIdentity, err
	case found.owner == owner.Us:
		return found.now, s.checkProducerIDStays(ctx, found.now)
	}
	// A newer epoch may be a successor's. Initialize checks again, and then reports a
	// fence.
	return held, nil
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
		mayCommit := left.prepared || left.commitUnresolved
		mayOpenLate := t.tv2() && found.owner == owner.Us && !epochBumped
		switch {
		case mayOpenLate && !mayCommit:
			return found, s.abortUnopened(ctx, t)
		case epochBumped, timedOut:
			return found, nil
		case found.cannotDescribe && !left.prepared:
			return found, s.endUndescribed(ctx, left)
		case mayCommit:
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

// abortUnopened aborts a TV2 transaction of s that the coordinator has not opened, and so bumps the epoch. It prevents
// this sequence:
//
//  1. A request of t is delayed in the network, and the abort in Close is lost.
//  2. The replacement of s inherits the epoch, but does not know t.
//  3. The request arrives and opens t.
//  4. The coordinator aborts t, and the replacement takes the new epoch for a successor's.
//
// Passing t on would explain that epoch too. But the replacement could then mistake a successor's open transaction
// for t, and abort it with its InitProducerId. EndTxn compares the epochs first.
func (s *Session) abortUnopened(ctx context.Context, t *transaction) error {
	res := s.tc.LaneOf(s.id).Do(ctx, coordinator.EndUnderTV2(s.id, t.ident, false))
	switch {
	case res.Err == nil, mayBeFence(res.Err):
		return errNotSeenEnded // The next step checks whose the new epoch is.
	case res.Class.Retries(), ctx.Err() != nil:
		return res.Err
	}
	return nil // A repeat would be rejected too, and Initialize may still succeed.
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
