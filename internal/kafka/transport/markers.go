package transport

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/wait"
)

// markerWaitLimit bounds the wait for markers. After that, the client falls back to
// retrying CONCURRENT_TRANSACTIONS like any other error.
const markerWaitLimit = time.Second

// Markers tracks the markers of one transaction, which the coordinator writes after
// responding to EndTxn. If the next transaction's Produce arrives before them, the broker
// sleeps for 20 ms and serves nothing else on that connection in the meantime.
//
// Waiting is only an optimization, so it also stops if the coordinator does not report the
// state. A nil *Markers is never pending.
type Markers struct {
	poller     *markerPoller
	id         string
	number     uint64        // sequence number among the coordinator's transactions
	others     uint64        // transactions that have ended there since this ID's previous one
	hasOwnLane bool          // a write that has to wait for them delays no other session
	slack      time.Duration // how long a poll may be delayed so that others can share it
	ended      time.Time     // when the EndTxn response arrived
	isOver     atomic.Bool   // the wait
	isSeen     atomic.Bool   // a poll has shown that the transaction is complete

	// The following fields are guarded by poller.mu.
	done       chan struct{} // closed when the wait is over; nil until somebody waits
	twin       *Markers      // the wait of SeeComplete
	listed     bool          // in the poller's list
	deadline   time.Time     // zero until they are watched
	guess      time.Time     // when writes stop waiting for a poll; zero: never
	misses     int           // number of polls that found them missing
	missingFor time.Duration // how long after the EndTxn they were last seen to be missing
}

// NewMarkers returns the markers of a transaction whose EndTxn response just arrived from
// node. It sends nothing. last belongs to the previous transaction of the same ID, or is
// nil.
func (c *Client) NewMarkers(node int32, id string, began time.Time, last *Markers) *Markers {
	p := c.markerPoller(node)
	m := &Markers{poller: p, id: id, number: p.ended.Add(1), ended: time.Now()}
	if last != nil && last.poller == p {
		m.others = m.number - last.number - 1
	}
	last.Drop() // a poll could no longer tell them from the new ones
	m.slack = slackFor(m.others, m.ended.Sub(began))
	m.hasOwnLane = c.producePool != nil && c.pool != nil && m.others < MaxLanes
	return m
}

// Pending reports whether there is still something to wait for.
func (m *Markers) Pending() bool { return m != nil && !m.isOver.Load() }

// finish ends the wait. The poller's mu is held.
func (m *Markers) finish() {
	if m.isOver.Store(true); m.done != nil {
		close(m.done)
		m.done = nil
	}
}

// SharesDescribe reports whether enough sessions are ending transactions that they will
// share a DescribeTransactions request.
func (m *Markers) SharesDescribe() bool { return m != nil && m.slack > 0 }

// WatchIfRecent polls DescribeTransactions in the background until the markers are written. It
// completes the wait without polling if the transaction ended far longer ago than markers usually take.
func (m *Markers) WatchIfRecent() {
	m.ifPending(func(p *markerPoller, m *Markers) {
		switch {
		case !m.deadline.IsZero():
		case time.Since(m.ended) > p.pace.longAgo():
			m.finish()
		case p.pace.isOverdue(m):
			m.guess = time.Now()
			p.watch(m)
		default:
			m.guess = p.pace.expected(m)
			p.watch(m)
		}
	})
}

// Confirm is like Wait, but polls whatever the markers' age, and does not guess.
func (m *Markers) Confirm(ctx, other context.Context) error {
	m.ifPending((*markerPoller).watch)
	return m.wait(ctx, other, nil)
}

// SeeComplete reports whether the coordinator, which it returns, has said that the transaction is complete. Unlike
// the other waits, it takes no failed poll for a yes. It shares its polls with them, and prolongs none.
func (m *Markers) SeeComplete(ctx context.Context) (node int32, isComplete bool) {
	twin := &Markers{poller: m.poller, id: m.id, slack: m.slack, ended: m.ended}
	defer twin.Drop()
	m.ifPending(func(p *markerPoller, m *Markers) {
		m.twin = twin
		p.list(m)
	})
	if !m.isSeen.Load() {
		_ = twin.Confirm(ctx, ctx) // isSeen has the result
	}
	return m.poller.node, m.isSeen.Load() || twin.isSeen.Load()
}

// AddToNextDescribe includes m in the next DescribeTransactions sent for other markers, if
// any.
func (m *Markers) AddToNextDescribe() { m.ifPending((*markerPoller).list) }

// WatchIfDistant polls in the background if a later Confirm would otherwise wait for a long round trip.
func (m *Markers) WatchIfDistant() {
	m.ifPending(func(p *markerPoller, m *Markers) {
		if !p.pace.expected(m).IsZero() {
			p.watch(m)
		}
	})
}

// Drop stops waiting for the markers.
func (m *Markers) Drop() { m.ifPending(func(_ *markerPoller, m *Markers) { m.finish() }) }

// DropUnlessWatched is like Drop, unless the markers are being polled.
func (m *Markers) DropUnlessWatched() {
	m.ifPending(func(_ *markerPoller, m *Markers) {
		if m.deadline.IsZero() {
			m.finish()
		}
	})
}

// ifPending calls fn with the poller's mu held, unless the wait is over.
func (m *Markers) ifPending(fn func(*markerPoller, *Markers)) {
	if !m.Pending() {
		return
	}
	m.poller.mu.Lock()
	defer m.poller.mu.Unlock()
	if m.Pending() {
		fn(m.poller, m)
	}
}

// Wait blocks until the markers are written or probably will be by the time a write arrives, or until
// either context is done. The markers must be watched or dropped; nothing else completes the wait.
func (m *Markers) Wait(ctx, other context.Context) error {
	var guess time.Time
	m.ifPending(func(_ *markerPoller, m *Markers) { guess = m.guess })
	if guess.IsZero() {
		return m.wait(ctx, other, nil)
	}
	pause := pauseUntil(guess, time.Now())
	if pause == 0 {
		return nil
	}
	timer := time.NewTimer(pause)
	defer timer.Stop()
	return m.wait(ctx, other, timer.C)
}

func (m *Markers) wait(ctx, other context.Context, guessed <-chan time.Time) error {
	var done chan struct{}
	m.ifPending(func(_ *markerPoller, m *Markers) {
		if m.done == nil {
			m.done = make(chan struct{})
		}
		done = m.done
	})
	if done == nil {
		return nil
	}
	select {
	case <-done:
		return nil
	case <-guessed:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-other.Done():
		return context.Cause(other)
	}
}

// markerPoller polls one coordinator for the markers of all sessions, with one
// DescribeTransactions in flight at a time. Its goroutine runs only while markers are
// watched.
type markerPoller struct {
	c     *Client
	node  int32
	wake  chan struct{} // interrupts a pause
	ended atomic.Uint64 // counts transactions

	mu      sync.Mutex // guards what follows
	listed  []*Markers
	pace    markerPace
	running bool
	next    time.Time // scheduled end of the latest pause
}

func (c *Client) markerPoller(node int32) *markerPoller {
	p, ok := c.markerPollers.Load(node)
	if !ok {
		p, _ = c.markerPollers.LoadOrStore(node, &markerPoller{c: c, node: node, wake: make(chan struct{}, 1)})
	}
	return p.(*markerPoller)
}

func (p *markerPoller) list(m *Markers) {
	if !m.listed {
		m.listed = true
		p.listed = append(p.listed, m)
	}
}

func (p *markerPoller) watch(m *Markers) {
	if !m.deadline.IsZero() {
		return
	}
	m.deadline = time.Now().Add(markerWaitLimit)
	p.list(m)
	switch {
	case !p.running:
		if p.running = p.c.spawn(p.run); !p.running {
			m.finish()
		}
	case p.pace.latest(m).Before(p.next): // one slow transaction must not delay the others
		select {
		case p.wake <- struct{}{}:
		default:
		}
	}
}

func (p *markerPoller) run() {
	var due []*Markers
	for {
		pause, ok := p.nextPause()
		if !ok {
			return
		}
		if pause > 0 && p.c.ctx.Err() == nil {
			_ = wait.SleepUnlessClosed(p.c.ctx, pause, p.wake) // nextPause recomputes the pause either way
			continue
		}
		sentAt := time.Now()
		var deadline time.Time
		if due, deadline = p.appendDue(due[:0], sentAt); len(due) > 0 {
			missing, complete := p.poll(due, deadline)
			p.applyPoll(due, sentAt, missing, complete)
		}
	}
}

// nextPause returns the time until the next poll, or false if no markers are watched.
func (p *markerPoller) nextPause() (time.Duration, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.listed = slices.DeleteFunc(p.listed, func(m *Markers) bool { return !m.Pending() })
	p.running = false
	for _, m := range p.listed {
		if at := p.pace.latest(m); !m.deadline.IsZero() && (!p.running || at.Before(p.next)) {
			p.running, p.next = true, at
		}
	}
	return pauseUntil(p.next, time.Now()), p.running
}

// appendDue appends the markers that are due for a poll and returns the earliest wait
// deadline.
func (p *markerPoller) appendDue(due []*Markers, now time.Time) ([]*Markers, time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	deadline := now.Add(markerWaitLimit)
	for _, m := range p.listed {
		watched := !m.deadline.IsZero()
		if m.Pending() && (watched && now.After(m.deadline) || p.c.ctx.Err() != nil) {
			m.finish()
		}
		if !m.Pending() {
			continue
		}
		if watched && m.deadline.Before(deadline) {
			deadline = m.deadline
		}
		if pauseUntil(p.pace.earliest(m), now) == 0 {
			due = append(due, m)
		}
	}
	return due, deadline
}

// poll returns the sorted IDs whose markers are missing: all of them if the deadline
// expires, and none on any other error. complete has those that the coordinator has described
// otherwise. It uses the lookup lane to avoid queuing behind an EndTxn.
func (p *markerPoller) poll(due []*Markers, deadline time.Time) (missing, complete []string) {
	ctx, cancel := context.WithDeadline(p.c.ctx, deadline)
	defer cancel()
	ids := make([]string, len(due))
	for i, m := range due {
		ids[i] = m.id
	}
	slices.Sort(ids)
	ids = slices.Compact(ids) // see SeeComplete
	req := request.DescribeTransactions(ids...)
	res := p.c.lookup.Do(ctx, Call{
		Target: Node(p.node),
		New:    func() kmsg.Request { return req },
		StopIf: func(Result) bool { return true },
	})
	switch {
	case res.Err != nil && ctx.Err() != nil: // the other waits continue until their own deadlines
		missing = slices.Clone(ids)
	case res.Err == nil:
		states := res.Resp.(*kmsg.DescribeTransactionsResponse).TransactionStates
		for i := range states {
			if IsTxnEnding(states[i].State) {
				missing = append(missing, states[i].TransactionalID)
			} else if states[i].ErrorCode == 0 {
				complete = append(complete, states[i].TransactionalID)
			}
		}
	}
	slices.Sort(missing)
	slices.Sort(complete)
	return missing, complete
}

// IsTxnEnding reports whether a coordinator in this state has begun to end the transaction, and has yet to
// finish its markers. The other predicates are in package coordinator, which imports this one.
func IsTxnEnding(state string) bool { return strings.HasPrefix(state, "Prepare") }

// applyPoll completes the waits for markers that are no longer missing.
func (p *markerPoller) applyPoll(due []*Markers, sentAt time.Time, missing, complete []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pace.learnRoundTrip(time.Since(sentAt))
	for _, m := range due {
		if _, ok := slices.BinarySearch(missing, m.id); ok {
			m.misses++
			m.missingFor = sentAt.Sub(m.ended)
		} else if m.Pending() {
			_, isComplete := slices.BinarySearch(complete, m.id)
			if m.isSeen.Store(isComplete); isComplete && m.twin != nil {
				m.twin.finish()
			}
			p.pace.learn(m.missingFor, sentAt.Sub(m.ended))
			m.finish()
		}
	}
}
