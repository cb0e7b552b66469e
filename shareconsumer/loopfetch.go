package shareconsumer

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/share/locksize"
)

// limitLocks sets what the next fetches of a loop or sink may lock.
func (pr *protocol) limitLocks(limit locksize.Limit) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	pr.pace.ownersLimit = limit
	pr.forgetRefetches()
}

// skipPartitions leaves partitions out of the next fetches. Unlike pausing a topic, it releases nothing.
//
// The next fetch removes them from the share session. The broker keeps their locks, and still accepts
// renewals and acknowledgements. But if the connection breaks, it holds those locks until they expire.
func (pr *protocol) skipPartitions(partitions []topicPartition) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	clear(pr.skippedPartitions)
	for _, p := range partitions {
		pr.skippedPartitions[p] = true
	}
}

func (p *sharePartition) isSkipped() bool { return p.node.proto.skippedPartitions[p.name()] }

// fetchAvailable starts fetches that do not wait for new records.
func (pr *protocol) fetchAvailable() {
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	pr.fetchAhead()
}

const (
	// responseTime is how long a broker that has records is expected to take. After that, a fetch is
	// probably waiting for new ones.
	responseTime = 100 * time.Millisecond
	// collectTimeout is how long collect waits for the claim log, or for a fetch that the broker may not hold.
	collectTimeout = 500 * time.Millisecond
)

// collect returns buffered records, after a short wait for those that are on their way.
func (pr *protocol) collect(ctx context.Context, limit int) Batch {
	pr.mu.Lock()
	began := pr.now()
	for ctx.Err() == nil && !pr.isClosing() {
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

// expectedUntil returns the time until which collect should wait for the fetches that were sent no later
// than began, and for the claim log. mu is held.
func (pr *protocol) expectedUntil(began time.Time) time.Time {
	var left time.Duration
	if pr.txns.hasNewInDoubt() {
		left = collectTimeout
	}
	for _, n := range pr.nodes {
		f := n.flight
		switch {
		case f == nil || !f.fetch || f.startedAt.After(began):
		case f.maxWait == 0:
			left = max(left, collectTimeout-began.Sub(f.startedAt))
		default:
			left = max(left, responseTime-began.Sub(f.startedAt))
		}
	}
	return began.Add(left)
}

// standBy releases the untouched records that no poll has returned, and sends all acknowledgements
// without waiting for a fetch. It lasts until the next poll, because a fetch that is in flight or a read
// of the claim log may buffer more records.
func (pr *protocol) standBy() {
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	pr.standingBy = true
	pr.releaseUnwanted()
	pr.sendPending()
}
