package txnloop

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop"
	"github.com/ktxn/ktxn/txnsession"
)

// call is one call of the handler.
type call[R comparable] struct {
	w       *worker[R]
	records []R
	tx      *Tx
	cancel  context.CancelFunc
	began   time.Time

	err      error // of the handler
	joined   bool  // the transaction has a part of its work
	beginErr error // why it could not join one
	void     bool  // its records are kept, whatever the handler returns
	endErr   error // ends the member
}

// slowCall is after how long a call no longer holds up the commit of those before it, even if
// CommitEvery is longer.
const slowCall = time.Second

// call calls the handler, and returns when that has.
func (w *worker[R]) call(records []R) *call[R] {
	ctx, cancel := context.WithTimeout(w.m.WorkCtx, w.l.cfg.handlerTimeout)
	defer cancel()
	tx := w.newTx(ctx, records)
	c := &call[R]{w: w, records: records, tx: tx, cancel: cancel, began: time.Now()}
	c.wait(loop.Go(func() error {
		defer tx.end()
		defer func() { w.noteCall(time.Since(c.began)) }()
		return w.l.handle(ctx, tx, tx.copyInput())
	}, func(v any, stack []byte) error { return &PanicError{Value: v, Stack: stack} }))
	tx.end()
	return c
}

func (w *worker[R]) newTx(ctx context.Context, records []R) *Tx {
	tx := &Tx{
		ctx: ctx, values: context.WithoutCancel(ctx), late: w.reportLate, running: true, oneTopic: w.l.cfg.oneTopic, read: make([]*kgo.Record, len(records)),
		requests: make(chan func(*txnsession.Session, error)), done: make(chan struct{}),
	}
	for i, r := range records {
		tx.read[i] = w.record(r)
	}
	if w.l.isEach {
		tx.timeLimit = min(slowCall, w.l.cfg.handlerTimeout/4)
	}
	return tx
}

// wait waits for the handler, and meanwhile does what cannot wait for it.
func (c *call[R]) wait(returned <-chan error) {
	m := c.w.m
	var commit, overdue, expelled, stuck <-chan time.Time
	switch left := time.Until(m.Pending.CommitAt); {
	case !m.Pending.Any():
	case left <= 0:
		c.commitEarlierCalls()
	default:
		commit = time.After(min(left, slowCall))
	}
	ended, stopped := c.tx.ctx.Done(), m.WorkCtx.Done()
	for {
		select {
		case c.err = <-returned:
			if c.err != nil && errors.Is(c.tx.ctx.Err(), context.DeadlineExceeded) {
				c.err = fmt.Errorf("HandlerTimeout of %v is over (raise it, or lower MaxRecords): %w", c.w.l.cfg.handlerTimeout, c.err)
			}
			return
		case request := <-c.tx.requests:
			commit = nil
			if err := c.write(); err != nil {
				request(nil, err)
			} else {
				request(c.w.txns.Session(), nil)
			}
		case <-commit:
			c.commitEarlierCalls()
		case <-ended:
			deadline, _ := c.tx.ctx.Deadline()
			ended, overdue, expelled = nil, time.After(time.Until(deadline)+overdueAfter), time.After(time.Until(deadline)+commitMargin)
		case <-overdue:
			if len(returned) == 0 { // else it was a commit that took so long
				c.reportOverdue()
			}
		case <-expelled:
			c.giveUp()
		case <-stopped:
			stopped, stuck = nil, time.After(loop.StuckAfter)
		case <-stuck:
			if len(returned) == 0 {
				c.err, c.endErr = ErrStuck, m.End("handle", len(c.records), ErrStuck)
				return
			}
		}
	}
}

// commitEarlierCalls commits while the handler works, so that readers do not wait for it. If that
// fails, this call must not be committed either: it would overtake the records before it.
func (c *call[R]) commitEarlierCalls() {
	m := c.w.m
	m.Keep(c.records, kgo.ErrAborting) // so that they stand behind those that an abort keeps
	commits := c.w.commits
	if c.endErr = m.Commit(); c.w.commits > commits {
		m.Kept = m.Kept[1:]
		return
	}
	c.void = true
	c.cancel()
}

// overdueAfter is how long the handler may take to see that its context has ended.
const overdueAfter = 100 * time.Millisecond

func (c *call[R]) reportOverdue() {
	cfg := &c.w.l.cfg
	c.w.Failed(loop.Failure{Op: "wait for handler", Records: len(c.records), Err: fmt.Errorf(
		"the handler outlasts HandlerTimeout (%v); after the rebalance timeout (%v) other members may get its records: raise HandlerTimeout or lower MaxRecords, and wait for no promise in it",
		cfg.handlerTimeout, cfg.rebalanceTimeout())})
}

// giveUp lets other members have the records of a handler that does not return. A consumer group
// does that by itself, at its next rebalance.
func (c *call[R]) giveUp() {
	if c.w.giveUp != nil {
		c.w.giveUp(c.records)
	}
}

// write begins the transaction if none is open, and writes what the handler has produced so far.
func (c *call[R]) write() error {
	m := c.w.m
	switch {
	case c.void:
		c.beginErr = kgo.ErrAborting
	case !c.joined && c.beginErr == nil:
		// Only once: if the transaction failed in between, a new one would lack the first part.
		c.beginErr = m.Output.Begin(m.CommitCtx)
		c.joined = c.beginErr == nil
	}
	if c.beginErr != nil {
		c.tx.dropHeld()
		return c.beginErr
	}
	for _, h := range c.tx.takeHeld() {
		m.Output.Produce(m.CommitCtx, h.record, h.promise)
	}
	return nil
}

// undo drops the call's output, after its records were kept.
func (c *call[R]) undo() {
	c.tx.dropHeld()
	if c.joined {
		c.w.m.UndoBatch(c.err)
	}
}

// verdicts returns the records that the handler has not rejected, and those that it has.
func (c *call[R]) verdicts() (accept []R, reject []loop.Rejection[R]) {
	done := c.records[:len(c.records)-c.tx.left]
	if len(c.tx.rejected) == 0 {
		return done, nil
	}
	for i, r := range done {
		if cause := c.tx.rejected[i]; cause != nil {
			reject = append(reject, loop.Rejection[R]{Record: r, Err: cause})
		} else {
			accept = append(accept, r)
		}
	}
	return accept, reject
}
