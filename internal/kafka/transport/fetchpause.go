package transport

import (
	"sync"
	"time"
)

// FetchPause is the time until which the client's share consumers must not fetch from one broker.
// They have the same user and client ID, and so the same quota. The zero value is no pause.
type FetchPause struct {
	mu  sync.Mutex // guards end
	end time.Time
}

// End returns when the pause ends, or the zero time if there has been none.
func (p *FetchPause) End() time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.end
}

// Extend makes the pause last at least until end.
func (p *FetchPause) Extend(end time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if end.After(p.end) {
		p.end = end
	}
}

// fetchPauses has a pause for each broker that a share consumer has fetched from.
type fetchPauses struct {
	mu       sync.Mutex // guards byBroker
	byBroker map[int32]*FetchPause
}

// FetchPause returns the same pause for each call with one broker.
func (c *Client) FetchPause(broker int32) *FetchPause {
	pauses := &c.fetchPauses
	pauses.mu.Lock()
	defer pauses.mu.Unlock()
	if pauses.byBroker == nil {
		pauses.byBroker = make(map[int32]*FetchPause)
	}
	if pauses.byBroker[broker] == nil {
		pauses.byBroker[broker] = new(FetchPause)
	}
	return pauses.byBroker[broker]
}
