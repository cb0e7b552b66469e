package txnsession

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/txn/owner"
	"github.com/ktxn/ktxn/internal/wait"
)

// If a pool is idle for long enough, the coordinator forgets its IDs, and the next transaction would
// fail. Acquire therefore describes an ID that has not been used recently, and reinitializes its
// session if the ID is gone. The request carries the old identity, which a coordinator accepts for an
// unknown ID and rejects once a successor has the ID. The tag of its timeout deals with a lost response,
// and watchForSuccessor with a successor whose IDs have expired too.
//
// These alternatives were rejected:
//
//   - Pool.Do could retry the failed transaction, but its function may have side effects.
//   - A periodic InitProducerId could keep the IDs alive, but not while the process is suspended. Each
//     lost response would also risk an epoch that looks like a successor's.

// A coordinator forgets a transactional ID after transactional.id.expiration.ms without a
// transaction or InitProducerId. Reading that setting needs an ACL on the cluster, so the
// pool uses fixed times.
const (
	// checkAfter is how long an ID may be unused before the pool describes it.
	checkAfter = 10 * time.Second
	// renewAfter is how long an ID may be unused before Acquire reinitializes it even
	// though it has not expired. Describing an ID does not postpone its expiration, which
	// could otherwise fall between Acquire and the first record.
	renewAfter = 10 * time.Minute
	// watchLimit bounds one query of watchForSuccessor, which delays a concurrent Begin.
	watchLimit = 3 * time.Second
)

// unusedForLocked returns an upper bound for how long the coordinator has not updated the ID.
// Acquiring a session or committing an empty transaction is not a use, since it sends nothing.
func (id *poolID) unusedForLocked() time.Duration {
	s := id.session
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.txn; t != nil && t.registered && t.began.After(id.used) {
		id.used = t.began
	}
	return time.Since(id.used)
}

// needsRenewal reports whether the lent session s must be reinitialized before it is used.
// If the coordinator cannot describe the ID, as before Kafka 3.0, the result is false:
// InitProducerId could then abort a successor's transaction.
//
// If ctx is done before the coordinator has responded, the error says what the check was waiting for.
func (p *Pool) needsRenewal(ctx context.Context, id *poolID, s *Session) (bool, error) {
	p.mu.Lock()
	unused := id.unusedForLocked()
	if unused <= checkAfter {
		p.mu.Unlock()
		return false, nil
	}
	// Without a renewal, a busy pool whose transactions are empty would check every time.
	wasJustChecked := time.Since(id.checked) < checkAfter
	overdue := unused > renewAfter || wasJustChecked
	id.checked = time.Now()
	p.mu.Unlock()

	ctx, cancel := wait.JoinContext(ctx, p.lending)
	defer cancel()
	st, err := s.describe(ctx)
	switch {
	case err == nil:
		return overdue || st.Identity() != s.heldIdentity(), nil
	case errors.Is(err, kerr.TransactionalIDNotFound):
		return true, nil
	case ctx.Err() != nil:
		text := fmt.Sprintf("the coordinator has not confirmed that the unused ID %s still exists", s.id)
		return false, errors.New(withObstacle(text, cmp.Or(p.tc.CoordinatorObstacle(s.id), transport.LastAttempt(err))))
	}
	return false, nil
}

// renew reinitializes the lent session s, which fences s instead if its ID has another owner.
// If ctx is done first, renew returns false and releases s later. ctx does not interrupt
// InitProducerId, whose result the next caller needs too.
func (p *Pool) renew(ctx context.Context, id *poolID, s *Session) (stillLent bool) {
	handBack := make(chan struct{})
	setRenewing := func(is bool) {
		p.mu.Lock()
		defer p.mu.Unlock()
		id.isRenewing = is
	}
	setRenewing(true)
	go func() {
		_ = p.initializeID(p.lending, id, s) // The session's state tells Release what to do.
		setRenewing(false)
		select {
		case handBack <- struct{}{}:
		case <-ctx.Done():
			p.Release(s)
		}
	}()
	select {
	case <-handBack:
		return true
	case <-ctx.Done():
		return false
	}
}

// initializeID initializes s, the session of id, and records that as a use.
func (p *Pool) initializeID(ctx context.Context, id *poolID, s *Session) error {
	began := time.Now()
	if err := s.Initialize(ctx); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	id.used = began
	return nil
}

// watchForSuccessor fences an idle pool whose IDs another process has taken over. It runs
// until the pool stops lending. A successor of any size takes the first ID, so one query is
// enough.
//
// This prevents the following sequence: a newer process takes over, both are idle until the
// IDs expire, and this pool renews them as if they had never had another owner.
func (p *Pool) watchForSuccessor() {
	id := p.ids[0]
	for wait.SleepUnlessClosed(p.lending, checkAfter, p.tc.Done()) == nil {
		p.mu.Lock()
		s := id.session
		idle := id.unusedForLocked() >= checkAfter
		p.mu.Unlock()
		if !idle {
			continue
		}
		who := s.ownerIfIdle(p.lending)
		p.mu.Lock()
		switch who {
		case owner.Other:
			p.stopLocked(s, true, kerr.ProducerFenced)
		case owner.Unknowable:
			p.stopLocked(s, false, errOwnerUnknown)
		}
		p.mu.Unlock()
	}
}

// ownerIfIdle returns the owner of the ID if s is in StateReady and the epoch has changed, and otherwise
// owner.Unclear. It holds the slot, because a transaction of s would bump the epoch as a takeover does.
func (s *Session) ownerIfIdle(ctx context.Context) owner.Who {
	if !s.slot.tryTake() {
		return owner.Unclear
	}
	defer s.slot.release()
	if !s.isIdle() || s.ledger.Repairing() { // an unfinished repair may have bumped it too
		return owner.Unclear
	}
	ctx, stop := wait.JoinContext(ctx, s.closing)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, watchLimit)
	defer cancel()
	held := s.heldIdentity()
	if st, err := s.describe(ctx); err != nil || held == st.Identity() {
		return owner.Unclear
	}
	who, _, _ := s.whoOwns(ctx, held)
	return who
}
