package shareconsumer

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// fetch polls without locking more records than the scheduler allows.
func (s *source) fetch(ctx context.Context, f scheduler.Fetch) (Batch, error) {
	pr, locks := s.proto, f.Locks
	if f.OneFirst {
		locks = 1
	}
	pr.limitLocks(locks)
	pr.skip(f.Skip)
	b, err := pr.poll(ctx, f.Records)
	add := func(more Batch) {
		b.Records, b.Errs = append(b.Records, more.Records...), append(b.Errs, more.Errs...)
	}
	rest := f.Records - len(b.Records)
	wantsRest := f.OneFirst && len(b.Records) > 0 && rest > 0
	if wantsRest && !s.hasNearLimit(ctx, b.Records) && ctx.Err() == nil {
		pr.limitLocks(rest)
		pr.fetchAvailable()
		add(pr.collect(ctx, rest))
	}
	if s.hasNearLimit(ctx, b.Records) {
		// If one of them kills the process, another broker's record would lose a delivery in the buffer,
		// and again after each restart. The scheduler can only order the records that it has.
		pr.limitLocks(1)
		add(pr.collect(ctx, math.MaxInt))
	}
	return b, err
}

// hasNearLimit reads the delivery limit at the first redelivery. If that waited until the last delivery
// ends in an outage, no broker would respond.
func (s *source) hasNearLimit(ctx context.Context, recs []*Record) bool {
	if s.deliveryLimit.Load() == 0 {
		s.learnDeliveryLimit(context.WithoutCancel(ctx), recs)
	}
	return slices.ContainsFunc(recs, func(r *Record) bool { return s.deliveryOf(r) != scheduler.Early })
}

func (s *source) deliveryOf(r *Record) scheduler.Delivery {
	switch count, limit := int64(r.DeliveryCount()), cmp.Or(s.deliveryLimit.Load(), defaultDeliveryLimit); {
	case count <= 1 || count < limit-1:
		return scheduler.Early
	case count < limit:
		return scheduler.NextToLast
	}
	return scheduler.Last
}

// limitLocks makes each broker lock at most n records per fetch, and turns off fetching ahead. Zero
// removes the limit.
func (pr *protocol) limitLocks(n int) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	pr.pace.locks = int32(min(n, math.MaxInt32))
	for _, node := range pr.nodes {
		node.refetches = 0
	}
}

// skip leaves partitions out of the next fetches. Unlike pausing a topic, it releases nothing.
//
// The next fetch removes them from the share session. The broker keeps their locks, and still accepts
// renewals and acknowledgements. But if the connection breaks, it holds those locks until they expire.
func (pr *protocol) skip(partitions []scheduler.PartitionID) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	clear(pr.skipped)
	for _, id := range partitions {
		pr.skipped[id] = true
	}
}

func (p *sharePartition) isSkipped() bool {
	return p.node.proto.skipped[scheduler.PartitionID{Topic: p.topic, Index: p.key.partition}]
}

// awaitsClaimLog reports whether fetches wait for a read of the claim log. Redelivered records stay out
// of the buffer until then, so a poll for one record would keep fetching, and lock them all. mu is held.
func (pr *protocol) awaitsClaimLog() bool {
	return pr.cfg.isSource && pr.txns.hasUnresolved()
}

func (t *transactions) hasUnresolved() bool { return t.claims != nil && t.claims.unresolved }

// refetchesPerDoubling is how many fetches of one poll may return early without a record, before their
// limit doubles. A large aborted transaction would otherwise take one request per record.
const refetchesPerDoubling = 8

// nextFetchSize counts a fetch, and returns its record limit. mu is held.
func (n *node) nextFetchSize(now time.Time) int32 {
	p := &n.proto.pace
	if p.locks == 0 {
		return p.limit
	}
	if n.refetches++; now.Sub(n.fetchedAt) >= n.proto.cfg.maxWait/2 {
		n.refetches = 0
	}
	n.fetchedAt = now
	return int32(min(int64(p.limit), int64(p.locks)<<min(n.refetches/refetchesPerDoubling, 31)))
}

// fetchAvailable starts fetches that do not wait for new records.
func (pr *protocol) fetchAvailable() {
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	pr.fetchingAhead = true
	pr.sendPending()
	pr.fetchingAhead = false
}

const (
	// responseTime is how long a broker that has records is expected to take. After that, a fetch is
	// probably waiting for new ones.
	responseTime   = 100 * time.Millisecond
	collectTimeout = 500 * time.Millisecond
)

// collect returns buffered records, after a short wait for those that are on their way.
func (pr *protocol) collect(ctx context.Context, limit int) Batch {
	pr.mu.Lock()
	for began := pr.now(); ctx.Err() == nil && !pr.isClosing(); {
		left := pr.expectedUntil(began).Sub(pr.now())
		if left <= 0 {
			break
		}
		waiting, cancel := context.WithTimeout(ctx, left)
		_ = pr.wait(waiting)
		cancel()
	}
	b := pr.takeBuffered(limit)
	pr.unlockAndNotify()
	pr.hooks.polled(b.Records)
	return b
}

// expectedUntil returns until when records that were requested by a time may still arrive. mu is held.
func (pr *protocol) expectedUntil(by time.Time) time.Time {
	var left time.Duration
	if pr.awaitsClaimLog() {
		left = collectTimeout
	}
	for _, n := range pr.nodes {
		switch f := n.flight; {
		case f == nil || !f.fetch || f.startedAt.After(by):
		case f.maxWait == 0:
			left = max(left, collectTimeout-by.Sub(f.startedAt))
		default:
			left = max(left, responseTime-by.Sub(f.startedAt))
		}
	}
	return by.Add(left)
}
