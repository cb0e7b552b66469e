package writer

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
)

// cancelGrace is how long a record must have waited before a canceled context drops it. Without it:
//
//  1. A goroutine of an errgroup calls Produce with the group's context, and returns.
//  2. Wait cancels that context, and the program calls Commit.
//  3. The record waits a few round trips for its partition to be added. If checkDeadlines runs meanwhile, the commit
//     fails, so the program passes its tests and fails at random on a real network.
//
// Ignoring cancellation altogether was rejected, because it is how a program gives up on a record that is stuck.
const cancelGrace = 2 * time.Second

// watchedContext is a context that can drop a record until its batch is first written.
type watchedContext struct {
	ctx    context.Context
	src    *Source // the record's producer
	isSync bool    // the record is from ProduceSync

	// since is when the record began to wait. To keep the clock off the hot path, it is zero for a record that went
	// straight into a batch, until overdueBatch first sees it.
	since time.Time
}

// reasonToDrop returns the context's error if that drops the record now, and otherwise nil.
func (c *watchedContext) reasonToDrop(now time.Time) error {
	err := contextError(c.ctx)
	if err == nil || c.isInGrace(now) {
		return nil
	}
	return err
}

// isInGrace reports whether the record may keep waiting although its context is done.
func (c *watchedContext) isInGrace(now time.Time) bool {
	isCanceled := errors.Is(c.ctx.Err(), context.Canceled)
	deadline, hasDeadline := c.ctx.Deadline()
	isPastDeadline := hasDeadline && !now.Before(deadline) // Err stays Canceled if cancel came first
	blocksCaller := c.isSync || c.src.closed               // ProduceSync or Close is waiting for the record
	return isCanceled && !isPastDeadline && !blocksCaller && now.Sub(c.since) < cancelGrace
}

// watchContext arranges for the batch to be dropped if ctx, which belongs to pl's record, is done before the batch is
// first written. ctx may be nil.
func (b *batch) watchContext(ctx context.Context, pl *placement) {
	if ctx == nil || ctx.Done() == nil {
		return
	}
	if n := len(b.ctxs); n > 0 {
		last := &b.ctxs[n-1]
		if last.src == pl.src && last.isSync == pl.isSync && kgocompat.Same(last.ctx, ctx) {
			return // the earlier record has waited longer, and takes this one with it
		}
	}
	b.ctxs = append(b.ctxs, watchedContext{ctx: ctx, src: pl.src, isSync: pl.isSync, since: pl.waitingSince})
}

// ownContext returns r.Context if it may cancel r in addition to ctx, the context of the call, and otherwise nil.
//
// A context that is already done cancels nothing. It is usually what an earlier attempt has left in r, and would fail
// every retry on a healthy cluster. Clearing it after the promise would race with a promise that has passed r on.
func ownContext(ctx context.Context, r *kgo.Record) context.Context {
	own := r.Context
	if supplied, isMarked := own.(*SuppliedContext); isMarked && own != ctx {
		own = supplied.Context
	}
	if own == nil || kgocompat.Same(own, ctx) || own.Err() != nil {
		return nil
	}
	return own
}
