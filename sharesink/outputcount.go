package sharesink

import (
	"context"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/shareconsumer"
)

// outputCounter is a destination that reports a task's output to observers. The member cannot count it,
// because a task produces directly, and not only during Put.
type outputCounter struct {
	member.Destination[*shareconsumer.Record]

	group     string
	observers []member.Observer
	pending   atomic.Int64 // how many records were produced since the last report or Abort
}

// countOutput wraps the destination if there are observers.
func (r *runner) countOutput() {
	if observers := member.ObserversOf(r.source.Transport()); len(observers) > 0 {
		r.destination = &outputCounter{Destination: r.destination, group: r.cfg.Group, observers: observers}
	}
}

// reportWritten reports at-least-once output, which is final before its commit.
func (r *runner) reportWritten() {
	if c, ok := r.destination.(*outputCounter); ok {
		c.report()
	}
}

func (c *outputCounter) Produce(ctx context.Context, rec *kgo.Record, promise func(*kgo.Record, error)) {
	c.pending.Add(1)
	c.Destination.Produce(ctx, rec, promise)
}

func (c *outputCounter) Commit(ctx context.Context, progress scheduler.Commit[*shareconsumer.Record]) (scheduler.Outcome, error) {
	outcome, err := c.Destination.Commit(ctx, progress)
	if err == nil {
		c.report()
	}
	return outcome, err
}

func (c *outputCounter) Abort(ctx context.Context) error {
	c.pending.Store(0)
	return c.Destination.Abort(ctx)
}

// report passes the pending count to the observers, and resets it.
func (c *outputCounter) report() {
	records := c.pending.Swap(0)
	for _, o := range c.observers {
		o.Produced(c.group, records)
	}
}
