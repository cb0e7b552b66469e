package transport

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// turns serializes initialization among sessions with the same transactional ID.
type turns struct {
	mu   sync.Mutex // guards byID, and each turn's users and late
	byID map[string]*turn
}

// turn is the right to initialize one transactional ID.
type turn struct {
	slot  chan struct{} // full while a session has the turn
	users int           // sessions that have it or wait for it, and takeovers that may still arrive
	late  LateTakeovers
}

// lateArrivalLimit is how long a request on a broken connection is expected to arrive. Linux
// retransmits the data of a closed socket for about 100 s.
const lateArrivalLimit = 2 * time.Minute

// TakeTurn waits until no other session is initializing the transactional ID and returns
// the lane for its InitProducerId requests. The caller must call release when done.
//
// It prevents two races:
//
//   - A session's Initialize is canceled while its request is in flight. A new session with
//     the same ID initializes over another connection. The old request then arrives and
//     fences the new session. Using one lane keeps the requests in order.
//   - A session retries after a retriable error, and the new session initializes between
//     the attempts. Waiting for a turn prevents the interleaving.
func (c *Client) TakeTurn(ctx context.Context, id string) (l *Lane, release func(), err error) {
	t := c.turns.join(id)
	select {
	case t.slot <- struct{}{}:
	case <-ctx.Done():
		c.turns.leave(id, t)
		return nil, nil, newContextError(ctx, nil)
	case <-c.Done():
		c.turns.leave(id, t)
		return nil, nil, kgo.ErrClientClosed
	}
	// Initializing many IDs is a burst, for which further connections would not pay.
	return c.laneOf(id, firstLanes), func() {
		<-t.slot
		c.turns.leave(id, t)
	}, nil
}

// LateTakeovers are first InitProducerId requests of one ID that may reach the coordinator after their retries.
type LateTakeovers struct {
	timeouts []int32   // the requests' transaction timeouts, in milliseconds
	until    time.Time // after this time, none is expected to arrive
}

// Timeouts returns the requests' transaction timeouts in milliseconds, or nil once they are no longer expected.
func (l LateTakeovers) Timeouts() []int32 {
	if time.Now().After(l.until) {
		return nil
	}
	return l.timeouts
}

// RecordLateTakeover records a first InitProducerId that may still arrive: see [Call.OnMayArrive].
func (c *Client) RecordLateTakeover(id string, timeoutMillis int32) {
	t := c.turns.join(id)
	c.turns.mu.Lock()
	defer c.turns.mu.Unlock()
	t.late.until = time.Now().Add(lateArrivalLimit)
	if !slices.Contains(t.late.timeouts, timeoutMillis) {
		t.late.timeouts = append(slices.Clip(t.late.timeouts), timeoutMillis)
	}
	time.AfterFunc(lateArrivalLimit, func() { c.turns.leave(id, t) })
}

// LateTakeovers returns the late takeovers that any session has recorded for an ID. The caller must
// have the turn.
func (c *Client) LateTakeovers(id string) LateTakeovers {
	c.turns.mu.Lock()
	defer c.turns.mu.Unlock()
	return c.turns.byID[id].late
}

// join returns the turn of an ID, which it creates if necessary. The caller must call leave.
func (ts *turns) join(id string) *turn {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	t := ts.byID[id]
	if t == nil {
		t = &turn{slot: make(chan struct{}, 1)}
		if ts.byID == nil {
			ts.byID = make(map[string]*turn)
		}
		ts.byID[id] = t
	}
	t.users++
	return t
}

// leave releases a reference to t and deletes t after the last one.
func (ts *turns) leave(id string, t *turn) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	t.users--
	if t.users == 0 {
		delete(ts.byID, id)
	}
}
