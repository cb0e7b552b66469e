package group

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
)

// endsListing finds the backlogs of partitions that no response has had room for, before the next fetch brings them.
type endsListing struct {
	beganAt time.Time
	result  chan map[partitionKey]listed // nil unless a listing is running, or has not been taken
}

const (
	listInterval = time.Second
	// listPatience is how long a poll waits for a listing. No partition of a broker is fetched meanwhile.
	listPatience = 100 * time.Millisecond
)

// listEnds starts a listing, unless the last is recent or still running.
func (ms *membership) listEnds(ctx context.Context) {
	l := &ms.listing
	if l.result != nil || time.Since(l.beganAt) < listInterval {
		return
	}
	result, done := make(chan map[partitionKey]listed, 1), make(chan struct{})
	l.beganAt, l.result = time.Now(), result
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(ms.ctx, sources.CheckTimeout)
		defer cancel()
		ends, _ := ms.listOwned(ctx, ms.isolationLevel(), request.Latest, func(*assignment) bool { return true })
		result <- ends
	}()
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(listPatience):
	}
}

// takeEnds returns the result of a listing that has finished, for the partitions whose leaders have responded.
func (ms *membership) takeEnds() (ends []scheduler.Offset) {
	select {
	case listed := <-ms.listing.result:
		ms.listing.result = nil
		ms.mu.Lock()
		defer ms.mu.Unlock()
		for key, end := range listed {
			if a := ms.owned.partitions[key]; a != nil {
				ends = append(ends, scheduler.Offset{Partition: a.id, Position: scheduler.Position{Offset: end.offset}})
			}
		}
	default:
	}
	return ends
}
