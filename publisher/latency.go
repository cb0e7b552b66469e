package publisher

import (
	"sync"
	"time"
)

// An attempt has stalled when it has run for stallFactor times as long as the slowest recent acknowledgement took,
// within these limits. A fixed limit would make a slow but healthy cluster abort most of its transactions.
const (
	stallFactor   = 4
	minStallLimit = 500 * time.Millisecond
	maxStallLimit = 8 * time.Second
)

// latencyMemory is how long an acknowledgement counts as recent.
const latencyMemory = 8 * time.Second

// ackLatency tracks the time from the start of an attempt to the acknowledgement of a record.
type ackLatency struct {
	mu        sync.Mutex
	slowest   time.Duration
	slowestAt time.Time
}

// assume sets an estimate, which the first acknowledgement replaces.
func (l *ackLatency) assume(estimate time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slowest = estimate
}

// observe records an acknowledgement for an attempt that began at this time.
func (l *ackLatency) observe(began time.Time) {
	now := time.Now()
	took := now.Sub(began)
	l.mu.Lock()
	defer l.mu.Unlock()
	isOutdated := now.Sub(l.slowestAt) > latencyMemory
	if took > l.slowest || isOutdated {
		l.slowest = took
		l.slowestAt = now
	}
}

// stallLimit returns the age at which an attempt has stalled.
func (l *ackLatency) stallLimit() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return min(max(stallFactor*l.slowest, minStallLimit), maxStallLimit)
}
