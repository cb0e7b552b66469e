package shareconsumer

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/txnsession"
)

// checkLock returns how much longer a record's lock can be relied on, or 0 if it is expiring. A lock counts as
// expiring once a tenth of its duration remains, which never happens while locks are being renewed.
//
// isReturned means that the consumer has taken r back, and the loop or sink must forget it.
func (pr *protocol) checkLock(r *Record) (left time.Duration, isReturned bool) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	l := r.lock
	left = l.deadline.Sub(pr.now()) - l.from.lockDuration/10
	switch {
	case l.stage == done && !l.acked && !l.redelivered:
		// Its transaction was aborted after the lock was lost, or a fetch detected the expiry.
		return 0, false
	case l.stage != delivered:
		return 0, true
	case r.wasStaged: // after an abort, the member has polled the record again, as another Record
		return 0, true
	case l.from.needsNoLock:
		return defaultLock, false
	case left <= 0 || l.from.lost():
		return 0, false
	}
	return left, false
}

// eachUntouched calls fn with the index of each record that is in its first delivery, and that no transaction
// has returned. fn runs under mu.
func (pr *protocol) eachUntouched(recs []*Record, fn func(i int)) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	for i, r := range recs {
		if r.lock.isUntouched() {
			fn(i)
		}
	}
}

// acknowledgeForLoop is acknowledge for a loop or sink. It flags the records that it has staged, for checkLock.
func (t *transactions) acknowledgeForLoop(ctx context.Context, s *txnsession.Session, acks []Ack) error {
	isStaged, err := t.acknowledge(ctx, s, acks)
	if isStaged {
		t.proto.mu.Lock()
		defer t.proto.mu.Unlock()
		for _, a := range acks {
			a.Record.wasStaged = true
		}
	}
	return err
}
