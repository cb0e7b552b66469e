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

// markerPoller polls one coordinator for the markers of all sessions, with one
// DescribeTransactions in flight at a time. Its goroutine runs only while markers are
// watched.
type markerPoller struct {
	c     *Client
	node  int32
	wake  chan struct{} // interrupts a pause
	ended atomic.Uint64 // number of this client's transactions that have ended at the coordinator

	mu      sync.Mutex // guards what follows
	listed  []*Markers // markers to include in polls; only some cause one: see Markers.causesPolls
	pace    markerPace
	running bool      // the goroutine of run is active
	next    time.Time // scheduled end of the latest pause
}

// markerPoller returns the poller for a coordinator, and creates it on first use.
func (c *Client) markerPoller(node int32) *markerPoller {
	p, ok := c.markerPollers.Load(node)
	if !ok {
		p, _ = c.markerPollers.LoadOrStore(node, &markerPoller{c: c, node: node, wake: make(chan struct{}, 1)})
	}
	return p.(*markerPoller)
}

// list includes m in future polls, without causing one. The poller's mu is held.
func (p *markerPoller) list(m *Markers) {
	if !m.listed {
		m.listed = true
		p.listed = append(p.listed, m)
	}
}

// watch starts polling for m, for at most markerWaitLimit. The poller's mu is held.
func (p *markerPoller) watch(m *Markers) {
	if m.isWatched() {
		return
	}
	m.deadline = time.Now().Add(markerWaitLimit)
	p.list(m)
	switch {
	case !p.running:
		p.running = p.c.spawn(p.run)
		if !p.running {
			m.finish()
		}
	case p.pace.latest(m).Before(p.next): // one slow transaction must not delay the others
		select {
		case p.wake <- struct{}{}:
		default:
		}
	}
}

// watchToEnd is like watch, but keeps polling even if a write has guessed. The poller's mu is held.
func (p *markerPoller) watchToEnd(m *Markers) {
	m.needsProof = true
	if m.isTrusted { // its polls have stopped, so they must start again
		m.isTrusted = false
		m.deadline = time.Time{}
	}
	p.watch(m)
}

// run polls the coordinator until no markers are watched.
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
		due, deadline = p.appendDue(due[:0], sentAt)
		if len(due) > 0 {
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
		if !m.causesPolls() {
			continue
		}
		at := p.pace.latest(m)
		if !p.running || at.Before(p.next) {
			p.running = true
			p.next = at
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
		isExpired := m.causesPolls() && now.After(m.deadline)
		if m.Pending() && (isExpired || p.c.ctx.Err() != nil) {
			m.finish()
		}
		if !m.Pending() {
			continue
		}
		if m.causesPolls() && m.deadline.Before(deadline) {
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
			if m.causesPolls() && p.pace.trustGuess(m) {
				m.isTrusted = true // the markers stay listed, so another session's poll may still find them
			}
		} else if m.Pending() {
			_, isComplete := slices.BinarySearch(complete, m.id)
			m.isSeen.Store(isComplete)
			if isComplete && m.twin != nil {
				m.twin.finish()
			}
			if !m.isTrusted { // a poll that comes by chance is usually late, and would confirm any estimate
				p.pace.learn(m.missingFor, sentAt.Sub(m.ended))
			}
			m.finish()
		}
	}
}
