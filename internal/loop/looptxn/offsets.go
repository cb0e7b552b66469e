package looptxn

import (
	"context"
	"errors"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

// earlyOffsets is a call of Acknowledge that runs while the output is being written.
type earlyOffsets struct {
	cancel context.CancelFunc
	result chan error // gets the error of Acknowledge
}

// StartOffsets sends the offsets in the background if the output goes to several leaders. With one leader, the
// coordinator would serve them before or after the write, so they could only delay it, and writing ahead with it.
func (c Destination[R]) StartOffsets(ctx context.Context, progress scheduler.Commit[R]) {
	session := c.Session()
	if w, err := writer.For(session, nil); err != nil || !w.SpansLeaders() {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	result := make(chan error, 1)
	c.earlyOffsets = &earlyOffsets{cancel: cancel, result: result}
	go func() {
		defer cancel()
		result <- c.Acknowledge(ctx, session, progress)
	}()
}

// FinishOffsets adds the progress to the transaction, or waits for StartOffsets to do so.
func (c Destination[R]) FinishOffsets(ctx context.Context, progress scheduler.Commit[R]) error {
	if c.earlyOffsets != nil {
		return c.awaitOffsets()
	}
	return c.Acknowledge(ctx, c.Session(), progress)
}

// awaitOffsets waits for the offsets that StartOffsets has sent, and returns their error. t.earlyOffsets must not be nil.
func (t *Transactions) awaitOffsets() error {
	err := <-t.earlyOffsets.result
	t.earlyOffsets = nil
	return err
}

// stopOffsets cancels what StartOffsets has begun, and waits for it. The offsets of an aborted transaction could
// otherwise be added to the session's next one.
func (t *Transactions) stopOffsets() {
	if t.earlyOffsets != nil {
		t.earlyOffsets.cancel()
		_ = t.awaitOffsets() // the transaction has failed already
	}
}

// hasFailedInOffsets reports whether the offsets, rather than the output, have failed the transaction.
func (t *Transactions) hasFailedInOffsets() bool {
	e, ok := errors.AsType[*txnsession.Error](t.Session().Err())
	return ok && e.Op == "send offsets" && t.earlyOffsets != nil
}
