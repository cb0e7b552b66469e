package transport

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// markerWaitLimit bounds a wait for markers. After that the broker's own
// CONCURRENT_TRANSACTIONS is retried like any other answer.
const markerWaitLimit = time.Second

// Markers stands for the markers of one transaction, which its coordinator writes after it
// has answered the EndTxn. A broker that gets the next transaction's Produce before them
// sleeps for 20 ms, and serves nothing else of that connection meanwhile (ADR 031).
//
// The wait only saves time, so it also ends if the coordinator does not tell. A nil
// *Markers is nothing to wait for.
type Markers struct {
	asker  *markerAsker
	id     string
	number uint64        // among the transactions of the coordinator
	slack  time.Duration // how long a question may be put off, so that others can share it
	ended  time.Time     // when the EndTxn was answered
	done   chan struct{} // closed when the wait is over

	// The asker's mu guards what follows.
	listed     bool          // in the asker's list
	deadline   time.Time     // zero until Watch is called
	misses     int           // how often they were seen to be missing
	missingFor time.Duration // how long after the EndTxn they were last seen to be missing
}

// NewMarkers returns the markers of the transaction whose EndTxn node has just answered. It
// sends nothing. last is from the same id's transaction before, or nil.
func (c *Client) NewMarkers(node int32, id string, began time.Time, last *Markers) *Markers {
	a := c.markerAsker(node)
	m := &Markers{asker: a, id: id, number: a.ended.Add(1), ended: time.Now(), done: make(chan struct{})}
	m.slack = m.slackAfter(last, m.ended.Sub(began))
	return m
}

// Pending reports whether there is still something to wait for.
func (m *Markers) Pending() bool {
	if m == nil {
		return false
	}
	select {
	case <-m.done:
		return false
	default:
		return true
	}
}

// SharesDescribe reports whether so many sessions end transactions that they will share a question.
func (m *Markers) SharesDescribe() bool { return m != nil && m.slack > 0 }

// Watch has the coordinator asked, in the background, until it has written the markers.
func (m *Markers) Watch() { m.ifPending((*markerAsker).watch) }

// WatchIfRecent is Watch, but ends the wait without a question if the transaction ended far
// longer ago than markers take.
func (m *Markers) WatchIfRecent() {
	m.ifPending(func(a *markerAsker, m *Markers) {
		if m.deadline.IsZero() && time.Since(m.ended) > a.pace.longAgo() {
			close(m.done)
			return
		}
		a.watch(m)
	})
}

// AddToNextDescribe adds the markers to the next question that is asked for others, if there is one.
func (m *Markers) AddToNextDescribe() { m.ifPending((*markerAsker).list) }

// Drop ends the wait.
func (m *Markers) Drop() { m.ifPending(func(_ *markerAsker, m *Markers) { close(m.done) }) }

// ifPending calls fn with the asker's mu held, unless the wait is over.
func (m *Markers) ifPending(fn func(*markerAsker, *Markers)) {
	if !m.Pending() {
		return
	}
	m.asker.mu.Lock()
	defer m.asker.mu.Unlock()
	if m.Pending() {
		fn(m.asker, m)
	}
}

// Wait waits for the markers, unless one of the contexts ends first. They must be watched or
// dropped: nothing else ends the wait.
func (m *Markers) Wait(ctx, other context.Context) error {
	if !m.Pending() {
		return nil
	}
	select {
	case <-m.done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-other.Done():
		return context.Cause(other)
	}
}

// markerAsker asks one coordinator for the markers of all sessions, with one
// DescribeTransactions at a time. It has a goroutine only while markers are watched.
type markerAsker struct {
	c     *Client
	node  int32
	wake  chan struct{} // ends a pause early
	ended atomic.Uint64 // counts transactions

	mu      sync.Mutex // guards what follows
	listed  []*Markers
	pace    markerPace
	running bool
	next    time.Time // when the last pause was to end
}

func (c *Client) markerAsker(node int32) *markerAsker {
	a, ok := c.markerAskers.Load(node)
	if !ok {
		a, _ = c.markerAskers.LoadOrStore(node, &markerAsker{c: c, node: node, wake: make(chan struct{}, 1)})
	}
	return a.(*markerAsker)
}

func (a *markerAsker) list(m *Markers) {
	if !m.listed {
		m.listed = true
		a.listed = append(a.listed, m)
	}
}

func (a *markerAsker) watch(m *Markers) {
	if !m.deadline.IsZero() {
		return
	}
	m.deadline = time.Now().Add(markerWaitLimit)
	a.list(m)
	switch {
	case !a.running:
		if a.running = a.c.spawn(a.run); !a.running {
			close(m.done)
		}
	case a.pace.latest(m).Before(a.next): // one slow transaction must not delay the others
		select {
		case a.wake <- struct{}{}:
		default:
		}
	}
}

func (a *markerAsker) run() {
	var due []*Markers
	for {
		pause, ok := a.nextPause()
		if !ok {
			return
		}
		if pause > 0 && a.c.ctx.Err() == nil {
			_ = sleep(a.c.ctx, pause, a.wake) // whatever ends it, nextPause looks again
			continue
		}
		asked := time.Now()
		var deadline time.Time
		if due, deadline = a.appendDue(due[:0], asked); len(due) > 0 {
			a.answered(due, asked, a.ask(due, deadline))
		}
	}
}

// nextPause returns the time until the next question, or false if no markers are watched.
func (a *markerAsker) nextPause() (time.Duration, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.listed = slices.DeleteFunc(a.listed, func(m *Markers) bool { return !m.Pending() })
	a.running = false
	for _, m := range a.listed {
		if at := a.pace.latest(m); !m.deadline.IsZero() && (!a.running || at.Before(a.next)) {
			a.running, a.next = true, at
		}
	}
	return pauseUntil(a.next, time.Now()), a.running
}

// appendDue appends the markers that are worth a question now. It also returns when the
// first wait has to end.
func (a *markerAsker) appendDue(due []*Markers, now time.Time) ([]*Markers, time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	deadline := now.Add(markerWaitLimit)
	for _, m := range a.listed {
		watched := !m.deadline.IsZero()
		if m.Pending() && (watched && now.After(m.deadline) || a.c.ctx.Err() != nil) {
			close(m.done)
		}
		if !m.Pending() {
			continue
		}
		if watched && m.deadline.Before(deadline) {
			deadline = m.deadline
		}
		if pauseUntil(a.pace.earliest(m), now) == 0 {
			due = append(due, m)
		}
	}
	return due, deadline
}

// ask returns the ids whose markers are missing, sorted: all if the deadline comes first,
// and none after another error. On the look-up lane the question waits behind no EndTxn.
func (a *markerAsker) ask(due []*Markers, deadline time.Time) (missing []string) {
	ctx, cancel := context.WithDeadline(a.c.ctx, deadline)
	defer cancel()
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = make([]string, len(due))
	for i, m := range due {
		req.TransactionalIDs[i] = m.id
	}
	res := a.c.lookup.Do(ctx, Call{
		Target: Node(a.node),
		New:    func() kmsg.Request { return req },
		Give:   func(Result) bool { return true },
	})
	switch {
	case res.Err != nil && ctx.Err() != nil: // the others' waits go on until their own deadlines
		missing = slices.Clone(req.TransactionalIDs)
	case res.Err == nil:
		states := res.Resp.(*kmsg.DescribeTransactionsResponse).TransactionStates
		for i := range states {
			if strings.HasPrefix(states[i].State, "Prepare") {
				missing = append(missing, states[i].TransactionalID)
			}
		}
	}
	slices.Sort(missing)
	return missing
}

// answered ends the waits for markers that are not missing.
func (a *markerAsker) answered(due []*Markers, asked time.Time, missing []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, m := range due {
		if _, ok := slices.BinarySearch(missing, m.id); ok {
			m.misses++
			m.missingFor = asked.Sub(m.ended)
		} else if m.Pending() {
			a.pace.learn(m.missingFor)
			close(m.done)
		}
	}
}
