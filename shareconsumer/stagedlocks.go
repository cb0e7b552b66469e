package shareconsumer

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/txnsession"
)

// With a claim log, the broker knows nothing of a staged record's transaction, so the lock runs out as
// any other does. Another member would repeat the work, and one of the two commits would fail. AutoRenew
// therefore continues while the transaction can still commit. It must stop after that, or an abandoned
// transaction would withhold its records from the group forever.
//
// A prepared transaction can still commit. If its session is closed, the records are in doubt, and are renewed
// for as long as the log shows their claim as open.
//
// A renewal only saves work. The claim alone decides which transaction commits a record (invariant 12 of
// docs/design.md). Under KIP-1289 the leader has the acknowledgement, and would reject a renewal. Loops and
// sinks stage their records only when they commit, and need none.

// startRenewing makes AutoRenew cover the records that s has staged. mu is held.
func (t *transactions) startRenewing(s *txnsession.Session) {
	cfg := &t.proto.cfg
	renewsStaged := cfg.autoRenew && t.claims != nil && !cfg.isSource
	if renewsStaged && !t.isRenewing(s) {
		t.renewing[s] = time.Now()
	}
}

// noteClaimWritten makes the timeout that limits the renewals for s count from now. The coordinator's clock has started
// by now, but perhaps only with the claim, long after the first staged record. mu is held.
func (t *transactions) noteClaimWritten(s *txnsession.Session) {
	if t.isRenewing(s) {
		t.renewing[s] = time.Now()
	}
}

// isRenewedInTransaction reports whether AutoRenew covers a staged record. It does not if the record was
// redelivered to this member, because the broker would apply the renewal to the new delivery. mu is held.
func (r *lockedRecord) isRenewedInTransaction() bool {
	return r.stage == staged && !r.redelivered && r.from.proto.txns.isRenewing(r.txn)
}

// stopIfDoomed stops the renewals for the transaction of s if it has failed or timed out. mu is held, but
// is released for the call to the session.
//
// Until the claim is written, the timeout counts from the first staged record. Begin may come long before, as when Poll waits in between, and
// the coordinator's clock starts only with the first request.
func (t *transactions) stopIfDoomed(s *txnsession.Session) {
	since := t.renewing[s]
	t.proto.mu.Unlock()
	isOpen, timeout := door.Of(s).TransactionStatus()
	t.proto.mu.Lock()
	mayCommit := isOpen && time.Since(since) < timeout
	hasRestarted := !t.renewing[s].Equal(since) // by a claim, or by another transaction
	if mayCommit || hasRestarted || !t.isRenewing(s) {
		return
	}
	delete(t.renewing, s)
	if isOpen { // otherwise the session's next call reports the failure
		t.proto.fates.warn(warnTimedOut, t.staged[s][0])
	}
}

// dueForRenewal returns the sessions with staged records that AutoRenew is about to renew. mu is held.
func (t *transactions) dueForRenewal(now time.Time) (due []*txnsession.Session) {
	isDue := func(r *lockedRecord) bool { return r.needsRenewal(now) && r.from.isDueForRenewal(now) }
	for s := range t.renewing {
		if slices.ContainsFunc(t.staged[s], isDue) {
			due = append(due, s)
		}
	}
	return due
}
