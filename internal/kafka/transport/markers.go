package transport

import (
	"context"
	"sync/atomic"
	"time"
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
	id         string        // transactional ID
	number     uint64        // sequence number among the coordinator's transactions
	others     uint64        // number of transactions that have ended at the coordinator since this ID's previous one
	hasOwnLane bool          // a write that has to wait for the markers delays no other session
	slack      time.Duration // how long a poll may be delayed so that others can share it
	ended      time.Time     // when the EndTxn response arrived
	isOver     atomic.Bool   // the wait for the markers has ended, for whatever reason
	isSeen     atomic.Bool   // a poll has shown that the transaction is complete

	// The following fields are guarded by poller.mu.
	done       chan struct{} // closed when the wait is over; nil until somebody waits
	twin       *Markers      // SeeComplete's separate wait for the same markers, if any
	listed     bool          // the markers were added to poller.listed
	deadline   time.Time     // when polling stops; zero until the markers are watched
	guess      time.Time     // when writes stop waiting for a poll; zero: never
	needsProof bool          // somebody may wait for the markers who must not guess
	isTrusted  bool          // the markers are watched, but cause no more polls: see markerPace.trustGuess
	misses     int           // number of polls that found the markers missing
	missingFor time.Duration // how long after the EndTxn the markers were last seen to be missing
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

// isWatched reports whether polling for the markers has begun. The poller's mu is held.
func (m *Markers) isWatched() bool { return !m.deadline.IsZero() }

// causesPolls reports whether the poller must send a request for the markers. The poller's mu is held.
func (m *Markers) causesPolls() bool { return m.isWatched() && !m.isTrusted }

// finish ends the wait. The poller's mu is held.
func (m *Markers) finish() {
	m.isOver.Store(true)
	if m.done != nil {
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
		case m.isWatched():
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
	m.ifPending((*markerPoller).watchToEnd)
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
			p.watchToEnd(m)
		}
	})
}

// Drop stops waiting for the markers.
func (m *Markers) Drop() { m.ifPending(func(_ *markerPoller, m *Markers) { m.finish() }) }

// DropUnlessWatched is like Drop, unless the markers are watched.
func (m *Markers) DropUnlessWatched() {
	m.ifPending(func(_ *markerPoller, m *Markers) {
		if !m.isWatched() {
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

// wait blocks until the wait for the markers is over, guessed fires, or either context is done.
// guessed may be nil.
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
