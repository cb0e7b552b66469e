package shareconsumer

import (
	"context"
	"errors"
	"time"

	"github.com/ktxn/ktxn/internal/closing"
)

// phase tracks the progress of Close.
type phase uint8

const (
	phaseRunning phase = iota
	phaseClosing       // calls fail with ErrClosed, and locks are no longer renewed
	phaseLeaving       // sending the last acknowledgements and closing the share sessions
	phaseLeft          // only share sessions needed by transactions remain
)

func (c *Consumer) isClosing() bool { return c.phase >= phaseClosing }
func (c *Consumer) isLeaving() bool { return c.phase >= phaseLeaving }

// closeGrace is how long Close keeps waiting after its context is done, so that nearly
// complete work can finish.
const closeGrace = 100 * time.Millisecond

// Close leaves the group. It sends the remaining marks and immediately releases
// all other records, so that other members need not wait for the locks to
// expire. It never accepts an unmarked record. Calls in progress fail with
// [ErrClosed]. Close is idempotent, and every call waits for the first to
// finish.
//
// Records that are acknowledged in a transaction stay with it, and you can still
// commit or abort it. Until then, and for a few seconds after a commit, the
// consumer's connections stay open, unless the netclient is closed.
//
// ctx limits the wait, which is at most 10 s. If ctx is already done, Close
// still allows 2 s for its requests, so that a deferred Close(ctx) works after
// SIGTERM has canceled ctx. The error describes what was interrupted or could
// not be sent to a broker. If OnAcks is not set, it includes the first mark
// that failed. The consumer is closed regardless of the error.
//
// Close waits for running OnAcks callbacks and hooks, so calling it from one of
// them blocks until ctx is done. The goroutine that runs them exits once they
// have returned and the last results have been reported.
func (c *Consumer) Close(ctx context.Context) error {
	const op = "close"
	ctx, cancel := closing.Context(ctx)
	defer cancel()
	c.mu.Lock()
	first := !c.isClosing()
	if first {
		c.phase, c.failedAcks = phaseClosing, nil // Close reports only marks that fail from now on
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
		case <-c.closed: // the select above picks at random if both are ready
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
	go func() { ended <- c.leaveAll(ctx) }() // it may block on OnAcks and hooks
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

// leaveAll sends the last acknowledgements, closes the share sessions, leaves the group, and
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

// hasSessions reports whether a request is in flight or a share session must be closed. c.mu
// is held.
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

// closeWhenSettled closes the connections of a consumer that has left the group, once no
// transaction holds its records and the brokers have the markers of the last commit. c.mu is
// held.
func (c *Consumer) closeWhenSettled() {
	if c.phase == phaseLeft && len(c.staged) == 0 {
		time.AfterFunc(c.commitsKnownAt.Sub(c.now()), c.closeLane)
	}
}

// recordCommit keeps the share sessions of committed records open until their brokers have
// the markers; see neededByTransaction. c.mu is held.
func (c *Consumer) recordCommit(recs []*lockedRecord) {
	if len(recs) == 0 {
		return
	}
	c.commitsKnownAt = c.now().Add(markerDelay)
	for _, r := range recs {
		r.from.session.commitsKnownAt = c.commitsKnownAt
	}
}
