package shareconsumer

import (
	"context"
	"errors"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// phase tracks the progress of Close.
type phase uint8

const (
	phaseRunning phase = iota
	phaseClosing       // calls fail with ErrClosed, and locks are no longer renewed
	phaseLeaving       // sending the last acknowledgements and closing the share sessions
	phaseLeft          // only share sessions needed by transactions remain
)

func (pr *protocol) isClosing() bool { return pr.phase >= phaseClosing }
func (pr *protocol) isLeaving() bool { return pr.phase >= phaseLeaving }

// closeGrace is how long Close keeps waiting after its context is done, so that nearly
// complete work can finish.
const closeGrace = 100 * time.Millisecond

// close implements [Consumer.Close].
func (pr *protocol) close(ctx context.Context) error {
	const op = "close"
	isShutdown := ctx.Err() != nil
	ctx, cancel := wait.CloseContext(ctx)
	defer cancel()
	pr.mu.Lock()
	isFirstCall := !pr.isClosing()
	if isFirstCall {
		pr.phase = phaseClosing
		pr.failedAcks = nil // Close reports only marks that fail from now on
	}
	pr.wakeWaiters()
	pr.unlockAndNotify()
	if !isFirstCall {
		select {
		case <-pr.closed:
			return nil
		case <-ctx.Done():
		}
		select {
		case <-pr.closed: // the select above picks at random if both are ready
			return nil
		default:
			return pr.fail(op, context.Cause(ctx))
		}
	}
	defer close(pr.closed)
	pr.beginClosing()
	stop := context.AfterFunc(ctx, pr.endLife)
	defer stop()

	ended := make(chan error, 1)
	go func() { ended <- pr.leaveAll(ctx, isShutdown) }() // it may block on OnAcks and hooks
	var err error
	select {
	case err = <-ended:
	case <-ctx.Done():
		select {
		case err = <-ended:
		case <-time.After(closeGrace):
			pr.closeConnections()
			err = context.Cause(ctx)
		}
	}
	if err != nil {
		return pr.fail(op, err)
	}
	return nil
}

// leaveAll sends the last acknowledgements, closes the share sessions, leaves the group, and
// waits for the consumer's goroutines. isShutdown means that Close was called with a context that was done.
func (pr *protocol) leaveAll(ctx context.Context, isShutdown bool) error {
	pr.mu.Lock()
	pr.phase = max(pr.phase, phaseLeaving)
	pr.fates.closing(isShutdown)
	pr.unbuffer(func(*lockedRecord) bool { return true })
	pr.txns.dropWithheld()
	for _, n := range pr.nodes {
		n.cancelLongPoll()
		n.releaseHeld()
	}
	pr.sendPending()
	var err error
	for (pr.hasSessions() || pr.txns.isWritingNote()) && err == nil {
		err = pr.wait(ctx)
	}
	if pr.timer != nil {
		pr.timer.Stop()
	}
	pr.unlockAndNotify()
	err = errors.Join(err, pr.leave(ctx))
	pr.mu.Lock()
	pr.endLife() // under the lock, so that no sendPending starts a goroutine after work.Wait
	pr.unlockAndNotify()
	pr.closeConnections()
	pr.work.Wait()
	pr.txns.close(ctx)
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	for _, n := range pr.nodes {
		if n.neededByTransaction() {
			n.failUnsent()
		} else {
			n.loseSession()
		}
	}
	pr.wakeWaiters()
	for pr.notifying || pr.hasNotices() {
		if pr.wait(context.Background()) != nil {
			break // Close has returned without waiting for OnAcks
		}
	}
	return errors.Join(err, pr.failedAcks.FirstErr())
}

// hasSessions reports whether a request is in flight or a share session must be closed. mu
// is held.
func (pr *protocol) hasSessions() bool {
	for _, n := range pr.nodes {
		if n.flight != nil {
			return true
		}
		if n.session.epoch > 0 && !n.neededByTransaction() {
			return true
		}
	}
	return false
}

// closeConnections closes the connections of the share sessions. If a transaction needs
// them, that happens later: see closeWhenSettled.
func (pr *protocol) closeConnections() {
	pr.mu.Lock()
	pr.phase = phaseLeft
	needed := pr.txns.needConnections()
	if needed {
		pr.txns.closeWhenSettled()
	}
	pr.mu.Unlock()
	pr.leaveQuotas()
	if !needed {
		pr.closeLane()
	}
}
