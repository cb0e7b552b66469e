package publisher

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/wait"
)

// A call takes these steps, the first four in its own goroutine:
//
//  1. It checks its records, and predicts their partitions. So a wrong topic delays and fails nobody else.
//  2. If one of those partitions has stalled, it waits for that partition (quarantine.go, scouts.go).
//  3. It takes space in the buffer, and copies its records (buffer.go, call.go).
//  4. It joins the queue, which forms groups of calls (queue.go).
//  5. An attempt writes its group in one transaction (attempt.go).
//  6. The runner gives the calls their result, or repeats a group that has failed in halves (runner.go).
//
// If the attempt stalls, its calls give up their copies, and start over. A call in step 2 thus holds neither a
// session nor buffer space, which the calls for healthy partitions need.

// resultGrace is how long a canceled call still waits for the attempt that it has joined, as in Pool.Do. Leaving
// sooner would make the outcome of every such call unknown.
const resultGrace = 10 * time.Second

// Publish commits all of the records, or none. They may have any topics and partitions. A
// goroutine's successful calls stay in order within each partition.
//
// A nil error means that the records are committed, once. Publish has then set their Topic,
// Partition, Offset and Timestamp. It never touches them after it has returned. Every error
// satisfies exactly one of two predicates in txnsession:
//
//   - IsNotCommitted: the records will never be committed, and you may publish them again.
//   - IsOutcomeUnknown: the records are or may yet be committed, so a retry can duplicate them.
//
// If the error is also IsFatal, the publisher has stopped: close it. With IsFenced, the reason
// is that another process has taken over the prefix.
//
// Publish waits while the buffer is full or one of its partitions has stalled, so give ctx a
// deadline. If ctx is done during such a wait, Publish returns immediately. Once the call has
// joined a transaction, Publish waits for the result for up to 10 s after ctx is done, and may
// succeed. A record's Context passes values to hooks, and cancels nothing.
//
// If the partitioner, or a hook that runs while a record is buffered, panics for one of the
// records, Publish panics. The other calls are unaffected.
func (p *Publisher) Publish(ctx context.Context, records ...*kgo.Record) error {
	if err := p.enter(); err != nil {
		return ownError(sessionErrors.NeverSentError(opPublish, err))
	}
	defer p.leave()
	if p.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, p.timeout, kgo.ErrRecordTimeout)
		defer cancel()
	}
	c, err := newCall(ctx, records, p.preview)
	if err != nil {
		return ownError(sessionErrors.NeverSentError(opPublish, err))
	}

	err = p.try(c)
	for errors.Is(err, errStartOver) {
		err = p.try(c)
	}
	if panicked, ok := errors.AsType[*panicError](err); ok {
		p.log.Log(kgo.LogLevelError, "the partitioner or a hook has panicked; the panic continues in Publish",
			"panic", panicked.value, "stack", string(panicked.stack))
		panic(panicked.value) //nolint:forbidigo // it is the caller's own panic
	}
	if err == nil {
		c.reportPositions(records)
	}
	return err
}

// try takes c through the steps once. It returns the result of Publish, or errStartOver.
func (p *Publisher) try(c *call) error {
	if err := p.reasonToStop(c); err != nil {
		return c.notCommitted(err)
	}
	if len(c.records) == 0 {
		return nil
	}
	if err := p.predictPartitions(c); err != nil {
		return c.notCommitted(err)
	}
	if s, stalled := p.quarantine.find(c.destinations); s != nil {
		return p.awaitPartition(c, s, stalled)
	}
	if err := c.copyInto(p.buffer); err != nil {
		return c.notCommitted(err)
	}
	p.queue.add(c)
	return p.awaitResult(c)
}

// reasonToStop returns why c may join no further transaction, or nil.
func (p *Publisher) reasonToStop(c *call) error {
	if err := door.Of(p.pool).Stopped(); err != nil {
		return err
	}
	if c.ctx.Err() != nil {
		return p.quarantine.explain(contextError(c.ctx), c.destinations)
	}
	return nil
}

// predictPartitions sets c.destinations. It waits for metadata if a topic or partition is new.
func (p *Publisher) predictPartitions(c *call) error {
	c.destinations = make([]destination, len(c.records))
	for i := range c.records {
		r := &c.records[i]
		d, err := p.preview.Destination(r)
		if err != nil {
			d, err = p.lookUpPartition(c.ctx, r)
		}
		if err != nil {
			return err
		}
		c.destinations[i] = d
	}
	return nil
}

func (p *Publisher) lookUpPartition(ctx context.Context, r *kgo.Record) (destination, error) {
	ctx, release := wait.JoinContext(ctx, door.Of(p.pool).Lending())
	defer release()
	d, err := p.preview.AwaitDestination(ctx, r)
	if stopped := door.Of(p.pool).Stopped(); stopped != nil {
		return destination{}, stopped
	}
	return d, err
}

// awaitPartition waits until a stalled partition has recovered, or until c may try it as its scout.
func (p *Publisher) awaitPartition(c *call, s *stall, stalled destination) error {
	endScouting, isScout := p.scouts.await(c.ctx, s)
	if !isScout {
		return errStartOver
	}
	if err := c.copyInto(p.buffer); err != nil {
		endScouting()
		return c.notCommitted(p.quarantine.explain(err, c.destinations))
	}
	go func() {
		defer endScouting()
		p.runner.runScout(c)
		if p.preview.IsMissing(stalled.Topic) {
			// The topic was deleted. Its waiting calls now fail together, instead of one scout at a time.
			p.quarantine.release(stalled)
		}
	}()
	return p.awaitResult(c)
}

// awaitResult waits for the result of a call that is queued or in an attempt.
func (p *Publisher) awaitResult(c *call) error {
	select {
	case err := <-c.result:
		return err
	case <-c.ctx.Done():
	}
	wasQueued := p.queue.remove(c)
	if wasQueued {
		c.finish(errStartOver)
	}
	select {
	case err := <-c.result:
		return err
	case <-time.After(resultGrace):
		cause := fmt.Errorf("%w, and the transaction did not end in another %v", contextError(c.ctx), resultGrace)
		return ownError(sessionErrors.OutcomeUnknownError(opPublish, cause))
	}
}
