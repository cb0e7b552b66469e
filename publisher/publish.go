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
//
// The attempt may still be writing after that, since its wait for a session and its writing can each last maxStallLimit.
// The reference's wasPlaced therefore waits another 10 s before it reads the topic.
const resultGrace = 10 * time.Second

// Publish commits all of the records, or none. They may have any topics and partitions. A
// goroutine's successful calls stay in order within each partition. Concurrent calls have no order.
//
// A nil error means that the records are committed, once. Publish has then set their Topic,
// Partition, Offset and Timestamp. Every error satisfies exactly one of two predicates in
// txnsession:
//
//   - IsNotCommitted: the records will never be committed, and you may publish them again.
//   - IsOutcomeUnknown: all of the records or none will be committed, so a retry can duplicate
//     them. The publisher does not repeat them.
//
// If the error also matches [ErrRejected], the records are at fault, and a retry cannot help. If
// it is also IsFatal, the publisher has stopped: see [Publisher.Err].
//
// Publish waits for metadata, for buffer space, for a stalled partition and for its transaction to
// start, so give ctx a deadline. If ctx is done during such a wait, Publish returns IsNotCommitted
// immediately. Once the call has joined a transaction, Publish waits for the result for up to 10 s
// after ctx is done, and may succeed. After that, it returns IsOutcomeUnknown. The error of a
// canceled call names what has last held it up, such as a refused connection, a partition without
// a leader or a quota. A record's Context passes values to hooks, and cancels nothing.
//
// You may reuse the records and their memory as soon as Publish returns, whatever its result. A
// reused record keeps the Timestamp that Publish has set, so zero that field to get the current time.
//
// # Failing records
//
// Only the call with the bad record gets its error.
//
//   - If a record is nil, has no topic or an illegal name for one, or exceeds the producer's size
//     limits, the call fails before it joins a transaction.
//   - If a topic or partition does not exist, the call waits for it outside any transaction, and
//     fails after kgo.UnknownTopicRetries.
//   - If a broker rejects a record, as for its size or a missing ACL, the publisher aborts the
//     transaction, and repeats its calls in halves until that call fails alone.
//
// Publish checks a record and predicts its partition before any hook sees it. So a hook cannot
// supply a missing topic, or shrink a record that is too large. If a hook enlarges a record beyond
// the limits, the record fails its transaction, as if a broker had rejected it.
//
// If the partitioner, or a hook that runs while a record is buffered, panics for one of the
// records, Publish panics. The other calls are unaffected. A panic in a hook that runs in the
// background ends the process, as in kgo.
func (p *Publisher) Publish(ctx context.Context, records ...*kgo.Record) (err error) {
	began := time.Now()
	c := newCall(ctx)
	if err := p.enter(); err != nil {
		err = c.notCommitted(err)
		p.reportCall(c, len(records), began, err)
		return err
	}
	defer p.leave()
	hasReturned := false
	defer func() {
		if !hasReturned {
			err = c.notCommitted(errPanicked)
		}
		p.reportCall(c, len(records), began, err)
	}()
	err = withoutOthersRejection(p.publish(c, records))
	hasReturned = true
	return err
}

// publish is Publish for a call that the publisher has taken.
func (p *Publisher) publish(c *call, records []*kgo.Record) error {
	if p.timeout > 0 {
		var cancel context.CancelFunc
		c.ctx, cancel = context.WithTimeoutCause(c.ctx, p.timeout, kgo.ErrRecordTimeout)
		defer cancel()
	}
	if err := c.setRecords(records, p.preview); err != nil {
		return rejectedError{c.notCommitted(err)}
	}

	err := p.try(c)
	for errors.Is(err, errStartOver) {
		err = p.try(c)
	}
	if panicked, ok := errors.AsType[*panicError](err); ok {
		p.tc.Logger().Log(kgo.LogLevelError, "the partitioner or a hook has panicked; the panic continues in Publish",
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
	c.isQueued = false
	if err := p.predictPartitions(c); err != nil {
		wasCanceled := errors.Is(err, c.ctx.Err())
		if wasCanceled { // err wraps the context's cause, which says nothing about these records
			return c.notCommitted(err)
		}
		return markIfRejected(c.notCommitted(err))
	}
	if s, stalled := p.quarantine.find(c.destinations); s != nil {
		return p.awaitPartition(c, s, stalled)
	}
	if err := p.copyIntoBuffer(c); err != nil {
		return c.notCommitted(err)
	}
	c.isQueued = true
	p.queue.add(c)
	return p.awaitResult(c)
}

// reasonToStop returns why c may join no further transaction, or nil.
func (p *Publisher) reasonToStop(c *call) error {
	if err := door.Of(p.pool).Stopped(); err != nil {
		return err
	}
	hasWaited := c.destinations != nil
	switch {
	case c.ctx.Err() == nil:
		return nil
	case !hasWaited:
		return contextError(c.ctx)
	}
	return p.explain(c, contextError(c.ctx))
}

// predictPartitions sets c.destinations. It waits for metadata if a topic or partition is new.
func (p *Publisher) predictPartitions(c *call) error {
	c.destinations = make([]destination, len(c.records))
	for i := range c.records {
		r := &c.records[i]
		d, err := p.preview.Destination(r)
		if err != nil {
			d, err = p.lookUpPartition(c.ctx, c.records[i:])
		}
		if err != nil {
			return err
		}
		c.destinations[i] = d
	}
	return nil
}

// lookUpPartition returns the destination of the first of records. It looks up the topics of the others too, so that a
// call does not need a round trip for each.
func (p *Publisher) lookUpPartition(ctx context.Context, records []kgo.Record) (destination, error) {
	p.waiters.forMetadata.Add(1)
	defer p.waiters.forMetadata.Add(-1)
	ctx, release := wait.JoinContext(ctx, door.Of(p.pool).Lending())
	defer release()
	p.preview.LoadTopics(ctx, records)
	d, err := p.preview.AwaitDestination(ctx, &records[0])
	if stopped := door.Of(p.pool).Stopped(); stopped != nil {
		return destination{}, stopped
	}
	return d, err
}

// copyIntoBuffer waits for buffer space, and copies the records of c. After a success, someone must call c.finish.
func (p *Publisher) copyIntoBuffer(c *call) error {
	p.waiters.forBuffer.Add(1)
	err := p.buffer.take(c.ctx, len(c.records), c.bytes)
	p.waiters.forBuffer.Add(-1)
	if err != nil {
		return p.explain(c, err)
	}
	c.copyInto(p.buffer)
	return nil
}

// awaitPartition waits until a stalled partition has recovered, or until c may try it as its scout.
func (p *Publisher) awaitPartition(c *call, s *stall, stalled destination) error {
	p.waiters.forPartition.Add(1)
	p.quarantine.addWaiters(s, stalled, 1)
	endScouting, isScout := p.scouts.await(c.ctx, s)
	p.quarantine.addWaiters(s, stalled, -1)
	p.waiters.forPartition.Add(-1)
	if !isScout {
		return errStartOver
	}
	if err := p.copyIntoBuffer(c); err != nil {
		endScouting()
		return c.notCommitted(err)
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
	p.waiters.forResult.Add(1)
	defer p.waiters.forResult.Add(-1)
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
		return ownError(sessionErrors.OutcomeUnknownError(opPublish, p.explainUnfinished(c, cause)))
	}
}
