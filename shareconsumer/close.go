package shareconsumer

import (
	"context"
	"errors"
	"time"

	"github.com/ktxn/ktxn/internal/closing"
)

// phase says how far Close has come.
type phase uint8

const (
	phaseRunning phase = iota
	phaseClosing       // calls fail with ErrClosed, and locks are no longer renewed
	phaseLeaving       // the last acknowledgements are sent, and the share sessions ended
	phaseLeft          // only share sessions that transactions need are left
)

func (c *Consumer) isClosing() bool { return c.phase >= phaseClosing }
func (c *Consumer) isLeaving() bool { return c.phase >= phaseLeaving }

// closeGrace is how much longer Close waits after its context has ended, so that what is
// about to finish can.
const closeGrace = 100 * time.Millisecond

// Close leaves the group. It sends the remaining marks and releases all other
// records at once, so that others need not wait for the locks. It accepts
// nothing that was not marked. Calls in progress fail with [ErrClosed]. Close
// is idempotent, and every call waits for the first to finish.
//
// Records that are acknowledged in a transaction stay with it, and you can still
// commit or abort it. Until then, and for a few seconds after a commit, the
// consumer's connections stay open, unless the netclient is closed.
//
// ctx limits the wait, which is at most 10 s. If ctx has ended before the call,
// Close still has 2 s for its requests, so that a deferred Close(ctx) works
// after SIGTERM has ended ctx. The error says what was interrupted or could not
// be sent to a broker. Without an OnAcks, it includes the first mark that
// failed. The consumer is closed in any case.
//
// Close waits for running OnAcks functions and hooks. If one of them calls
// Close, that waits in vain until ctx ends. The goroutine that runs them ends
// when they return, after it has reported the last results.
func (c *Consumer) Close(ctx context.Context) error {
	const op = "close"
	ctx, cancel := closing.Context(ctx)
	defer cancel()
	c.mu.Lock()
	first := !c.isClosing()
	if first {
		c.phase, c.failedAcks = phaseClosing, nil // the error has the marks that fail from now on
	}
	c.wakeWaiters()
	c.unlockAndNotify()
	if !first {
		select {
		case <-c.closed:
			return nil
		case <-ctx.Done():
		}
		select {
		case <-c.closed: // select takes either if ctx had ended, too
			return nil
		default:
			return c.fail(op, context.Cause(ctx))
		}
	}
	defer close(c.closed)
	c.beginClosing()
	stop := context.AfterFunc(ctx, c.endLife)
	defer stop()

	ended := make(chan error, 1)
	go func() { ended <- c.leaveAll(ctx) }() // not here: it may wait for OnAcks and hooks
	var err error
	select {
	case err = <-ended:
	case <-ctx.Done():
		select {
		case err = <-ended:
		case <-time.After(closeGrace):
			c.closeConnections()
			err = context.Cause(ctx)
		}
	}
	if err != nil {
		return c.fail(op, err)
	}
	return nil
}

// leaveAll sends the last acknowledgements, ends the share sessions and the membership, and
// waits for the consumer's goroutines.
func (c *Consumer) leaveAll(ctx context.Context) error {
	c.mu.Lock()
	c.phase = max(c.phase, phaseLeaving)
	c.unbuffer(func(*lockedRecord) bool { return true })
	if c.claims != nil {
		c.claims.dropAll()
	}
	for _, n := range c.nodes {
		n.cancelLongPoll()
		n.releaseHeld()
	}
	c.sendPending()
	var err error
	for c.hasSessions() && err == nil {
		err = c.wait(ctx)
	}
	if c.timer != nil {
		c.timer.Stop()
	}
	c.unlockAndNotify()
	err = errors.Join(err, c.leave(ctx))
	c.mu.Lock()
	c.endLife() // under the lock, so that no sendPending starts a goroutine after work.Wait
	c.unlockAndNotify()
	c.closeConnections()
	c.work.Wait()
	if c.claims != nil {
		c.claims.close(ctx)
	}
	c.mu.Lock()
	defer c.unlockAndNotify()
	for _, n := range c.nodes {
		if n.neededByTransaction() {
			n.failUnsent()
		} else {
			n.loseSession()
		}
	}
	c.wakeWaiters()
	for c.notifying || c.hasNotices() {
		if c.wait(context.Background()) != nil {
			break // Close has returned without waiting for OnAcks
		}
	}
	return errors.Join(err, c.failedAcks.FirstErr())
}

// hasSessions reports whether a request is in flight, or a share session must be ended.
// c.mu is held.
func (c *Consumer) hasSessions() bool {
	for _, n := range c.nodes {
		if n.flight != nil || n.session.epoch > 0 && !n.neededByTransaction() {
			return true
		}
	}
	return false
}

// closeConnections closes the connections of the share sessions. If a transaction needs
// them, that happens later: see closeWhenSettled.
func (c *Consumer) closeConnections() {
	c.mu.Lock()
	c.phase = phaseLeft
	needed := len(c.staged) > 0 || c.now().Before(c.commitsKnownAt)
	if needed {
		c.closeWhenSettled()
	}
	c.mu.Unlock()
	if !needed {
		c.closeLane()
	}
}

// closeWhenSettled closes the connections of a consumer that has left when no transaction
// has its records any more and brokers have the markers of the last commit. c.mu is held.
func (c *Consumer) closeWhenSettled() {
	if c.phase == phaseLeft && len(c.staged) == 0 {
		time.AfterFunc(c.commitsKnownAt.Sub(c.now()), c.closeLane)
	}
}

// noteCommit keeps the share sessions of committed records until their brokers have the
// markers: see neededByTransaction. c.mu is held.
func (c *Consumer) noteCommit(recs []*lockedRecord) {
	if len(recs) == 0 {
		return
	}
	c.commitsKnownAt = c.now().Add(markerDelay)
	for _, r := range recs {
		r.from.session.commitsKnownAt = c.commitsKnownAt
	}
}
