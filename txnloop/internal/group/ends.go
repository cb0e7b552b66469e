package group

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// endsListing is a lookup of where the owned partitions end. It lets the scheduler see the backlog of a partition
// for which no fetch response has had room yet.
type endsListing struct {
	beganAt time.Time                    // when the last listing began
	result  chan map[partitionKey]listed // nil unless a listing is running, or its result has not been taken
}

const (
	// listInterval is the least time between the starts of two listings.
	listInterval = time.Second
	// listPatience is how long a poll waits for a listing. It is short because the poll takes no records meanwhile, and
	// kgo does not fetch from a broker again until its last response is taken. A later poll returns a slow listing's result.
	listPatience = 100 * time.Millisecond
)

// listEnds starts a listing and waits briefly for it, unless the last one is recent or its result has not been taken.
func (ms *membership) listEnds(ctx context.Context) {
	done := ms.startListing()
	if done == nil {
		return
	}
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(listPatience):
	}
}

// startListing is listEnds without the wait. It returns a channel that is closed when the listing has finished, or nil if it
// has started none.
func (ms *membership) startListing() <-chan struct{} {
	l := &ms.listing
	if l.result != nil || time.Since(l.beganAt) < listInterval {
		return nil
	}
	result := make(chan map[partitionKey]listed, 1)
	done := make(chan struct{})
	l.beganAt = time.Now()
	l.result = result
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(ms.ctx, query.CheckTimeout)
		defer cancel()
		ends, _ := ms.listOwned(ctx, ms.cfg.isolationLevel, request.Latest, func(*assignment) bool { return true })
		result <- ends
	}()
	return done
}

// takeEnds returns the result of a listing that has finished, for the partitions whose leaders have responded. It also
// stores the ends that were unknown.
func (ms *membership) takeEnds() (ends []scheduler.Offset) {
	select {
	case listed := <-ms.listing.result:
		ms.listing.result = nil
		ms.mu.Lock()
		defer ms.mu.Unlock()
		for key, end := range listed {
			a := ms.owned.partitions[key]
			if a == nil {
				continue
			}
			if a.end < 0 {
				a.end = end.offset
			}
			ends = append(ends, scheduler.Offset{Partition: a.id, Position: scheduler.Position{Offset: end.offset}})
		}
	default:
	}
	return ends
}
