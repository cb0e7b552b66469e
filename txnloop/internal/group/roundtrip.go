package group

import (
	"sync"
	"time"
)

// roundTrips estimates how long a Fetch takes if the broker has records. A broker that has none holds the request until
// some arrive, so each broker's estimate follows its quickest requests. If its input is sparse, even those are slow, and
// the scheduler then sees no reason to pause between fetches.
type roundTrips struct {
	mu     sync.Mutex
	byNode map[int32]roundTrip
}

type roundTrip struct {
	latest      time.Duration // of the latest response; 0 once that is part of the estimate
	shortest    time.Duration // the estimate; 0 until a response has had records
	deliveredAt time.Time     // when a response last had records
}

// idleAfter is how long after its last records a broker no longer counts.
const idleAfter = time.Second

// noteResponse stores the duration of a Fetch. It counts only if the response turns out to have records.
func (r *roundTrips) noteResponse(node int32, took time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byNode == nil {
		r.byNode = make(map[int32]roundTrip)
	}
	b := r.byNode[node]
	b.latest = max(took, time.Microsecond) // a simulated clock may not have advanced
	r.byNode[node] = b
}

// noteRecords lowers a broker's estimate to the duration of its latest Fetch, or raises it by at most a sixty-fourth. While
// the member fetches without a pause, nearly every request waits for records, so the estimate must rise slowly.
func (r *roundTrips) noteRecords(node int32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	b := r.byNode[node]
	if b.latest == 0 {
		return
	}
	shortest := b.latest
	if b.shortest > 0 {
		shortest = min(shortest, b.shortest+b.shortest/64)
	}
	r.byNode[node] = roundTrip{shortest: shortest, deliveredAt: time.Now()}
}

// slowest returns the highest estimate among the brokers that are not idle, or 0 if all are.
func (r *roundTrips) slowest() (slowest time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, b := range r.byNode {
		if time.Since(b.deliveredAt) < idleAfter {
			slowest = max(slowest, b.shortest)
		}
	}
	return slowest
}
