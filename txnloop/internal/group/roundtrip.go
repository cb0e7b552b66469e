package group

import (
	"sync"
	"time"
)

// roundTrip estimates how long a Fetch takes if the broker has records. A broker that has none holds the request until
// some arrive, so the estimate follows the quickest requests. If input is sparse, even those are slow, and the
// scheduler then sees no reason to pause between fetches.
type roundTrip struct {
	mu       sync.Mutex
	shortest time.Duration // 0 before the first response
}

// note lowers the estimate to the duration of a request, or raises it by at most an eighth.
func (r *roundTrip) note(took time.Duration) {
	took = max(took, time.Microsecond) // 0 would mean that nothing is known
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.shortest == 0 {
		r.shortest = took
	}
	r.shortest = min(took, r.shortest+r.shortest/8)
}

func (r *roundTrip) estimate() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.shortest
}
