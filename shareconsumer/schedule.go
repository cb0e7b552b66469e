package shareconsumer

import (
	"context"
	"time"
)

// sendPending sends every node its next request, if it has one and none is in flight. It must
// be called after every state change. c.mu is held.
func (c *Consumer) sendPending() {
	if c.life.Err() != nil {
		return
	}
	now := c.now()
	for _, n := range c.nodes {
		n.sendNext(now)
	}
	c.setTimer(now)
}

// setTimer sets the timer to the next deadline: ending a backoff, sending marks that no fetch
// has carried, renewing locks, sending a keepalive, or closing a session held open for a
// commit. c.mu is held.
func (c *Consumer) setTimer(now time.Time) {
	var next time.Time
	at := func(t time.Time) {
		if t.After(now) && (next.IsZero() || t.Before(next)) {
			next = t
		}
	}
	for _, n := range c.nodes {
		at(n.notBefore)
		at(n.quota.notBefore)
		if t, ok := n.keepAliveAt(); ok {
			at(t)
		}
		if n.isIdle() {
			at(n.session.commitsKnownAt)
		}
		for _, p := range n.partitions {
			at(p.notBefore)
			at(p.sendBy)
			at(p.resendAt)
		}
		if !n.autoRenews() {
			continue
		}
		for acq := range n.session.acquisitions {
			if t, ok := acq.renewAt(now); ok && t.After(now) {
				at(t)
			} else if ok { // overdue, for example because an abort requeued the records late
				at(now.Add(1))
			}
		}
	}
	switch {
	case next.IsZero() && c.timer != nil:
		c.timer.Stop()
	case next.IsZero():
	case c.timer == nil:
		c.timer = time.AfterFunc(next.Sub(now), c.onTimer)
	default:
		c.timer.Reset(next.Sub(now))
	}
}

func (c *Consumer) onTimer() {
	c.mu.Lock()
	defer c.unlockAndNotify()
	c.autoRenew(c.now())
	c.sendPending()
}

// wait releases c.mu until the state changes, then reacquires it. It returns an error if ctx
// is done or Close has finished. c.mu is held.
func (c *Consumer) wait(ctx context.Context) error { return c.waitUnless(ctx, c.closed) }

// waitUnless is wait, but returns ErrClosed when ended is closed. If ended is nil, it waits
// after Close too.
func (c *Consumer) waitUnless(ctx context.Context, ended <-chan struct{}) error {
	changed := c.changed
	c.unlockAndNotify()
	defer c.mu.Lock()
	select {
	case <-changed:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-ended:
		return ErrClosed
	}
}

// wakeWaiters wakes all goroutines blocked in wait. c.mu is held.
func (c *Consumer) wakeWaiters() {
	close(c.changed)
	c.changed = make(chan struct{})
}
