package shareconsumer

import (
	"context"
	"errors"
	"iter"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Poll returns at most maxRecords records (0 or less: the value of MaxRecords).
// It waits until there are records, a partition has an error, or ctx ends.
// Records that are already there are returned even if ctx has ended. The first
// Poll joins the group.
//
// A Batch can come with an error. If it is an error of the group or a broker
// (no access, a broker that is too old, a consumer group with the same name),
// the consumer keeps trying, and you can call Poll again. It is the
// context's if ctx ended before there was anything, with what keeps records
// away, if anything does: no coordinator, no assigned partitions, a leader that
// does not answer. It is [ErrClosed] for good once the consumer is closed. If a
// topic does not exist, the consumer logs a warning and waits for it.
func (c *Consumer) Poll(ctx context.Context, maxRecords int) (Batch, error) {
	const op = "poll"
	if maxRecords <= 0 {
		maxRecords = int(c.cfg.maxRecords)
	}
	prepare := c.checkSiblings
	if c.claims != nil {
		prepare = c.claims.prepare
	}
	err := prepare(ctx)
	if err != nil {
		return Batch{}, c.fail(op, err)
	}
	c.mu.Lock()
	if c.isClosing() {
		defer c.unlockAndNotify()
		return Batch{}, c.fail(op, ErrClosed)
	}
	if !c.heartbeating {
		c.heartbeating = true
		c.work.Go(c.heartbeats)
	}
	if c.cfg.implicit {
		c.acceptPolled()
	}
	c.pace.polledAgain(c.now())
	b := c.takeBuffered(maxRecords)
	c.flushedSincePoll = false
	c.pollsWaiting++
	isEmpty := func() bool { return len(b.Records) == 0 && len(b.Errs) == 0 && len(b.Skipped) == 0 && c.pollErr == nil }
	for ended := false; isEmpty() && !ended; {
		c.sendPending()
		err := c.wait(ctx)
		if c.isClosing() {
			err = ErrClosed
		}
		ended = err != nil
		b = c.takeBuffered(maxRecords)
		if ended && isEmpty() {
			c.pollErr = c.withWaitReason(err)
		}
	}
	c.pollsWaiting--
	err = c.pollErr
	c.pollErr = nil
	if c.cfg.implicit {
		for _, r := range b.Records {
			c.polled = append(c.polled, r.lock)
		}
	}
	c.unlockAndNotify()
	c.hooks.polled(b.Records)
	if err != nil {
		return b, c.fail(op, err)
	}
	return b, nil
}

// takeBuffered returns records from the buffer, and errors of partitions. Records whose
// locks have expired are left out, since another member may have them. c.mu is held.
func (c *Consumer) takeBuffered(limit int) Batch {
	b := Batch{Errs: c.partitionErrs}
	c.partitionErrs = nil
	if c.claims != nil {
		b.Skipped, c.claims.skipped = c.claims.skipped, nil
	}
	recs := make([]Record, 0, min(limit, c.buffer.len())) // one allocation; it never grows, as b.Records points into it
	b.Records = make([]*Record, 0, cap(recs))
	now := c.now()
	expired, fetchAhead := 0, false
	for c.buffer.len() > 0 && len(b.Records) < limit {
		r := c.buffer.pop()
		if r.stage == buffered && (r.from.lost() || now.After(r.deadline)) {
			if !r.from.lost() {
				expired++
			}
			r.finish()
		}
		if r.stage != buffered { // also if an abort has returned it, and it is marked by now
			c.unbuffered = append(c.unbuffered, r.record)
			continue
		}
		r.stage = delivered
		recs = append(recs, r.forApplication(r.record))
		b.Records = append(b.Records, &recs[len(recs)-1])
		fetchAhead = fetchAhead || r.from.partition.node.buffered == 0 && r.deadline.Sub(now) > r.from.lockDuration*3/4
	}
	c.pace.taken += len(b.Records)
	if expired > 0 {
		c.pace.expired()
		c.log.Log(kgo.LogLevelWarn, "locks expired while records waited for a Poll; they are delivered again, as often as the group allows", "group", c.group, "records", expired)
	}
	if n := len(b.Records); n > 0 && c.buffer.len() == 0 {
		c.pace.emptied(b.Records[n-1].lock)
	}
	// The application took the last record of a node within a quarter of its lock, so the
	// node's next records will not wait for long in the buffer behind those of other nodes.
	// But right after a FlushAcks the next one would have to wait for such a fetch.
	if fetchAhead && c.buffer.len() > 0 && !c.pace.isSlow() && !c.flushedSincePoll {
		c.fetchingAhead = true
		c.sendPending()
		c.fetchingAhead = false
	}
	return b
}

// acceptPolled accepts the records that Polls have returned, unless they are acknowledged
// in another way. c.mu is held.
func (c *Consumer) acceptPolled() {
	unacked, _ := split(c.polled, func(r *lockedRecord) bool { return r.stage == delivered })
	c.polled = nil
	c.mark(kgo.AckAccept, unacked)
}

// Records returns an iterator over single records:
//
//	for r, err := range c.Records(ctx) {
//		if err != nil { ... continue or break }
//		r.Ack(handle(r))
//	}
//
// It ends when ctx ends or the consumer is closed. An error comes without a
// record, and the iteration goes on after it. With [ImplicitAcks], a record is
// accepted when you ask for the next one.
func (c *Consumer) Records(ctx context.Context) iter.Seq2[*Record, error] {
	return func(yield func(*Record, error) bool) {
		for ctx.Err() == nil { // Poll returns buffered records even then
			b, err := c.Poll(ctx, 1)
			for _, r := range b.Records {
				if !yield(r, nil) {
					return
				}
			}
			for _, e := range b.Errs {
				if !yield(nil, e) {
					return
				}
			}
			switch {
			case err == nil:
			case ctx.Err() != nil, errors.Is(err, ErrClosed):
				return
			case !yield(nil, err):
				return
			}
		}
		c.mu.Lock()
		defer c.unlockAndNotify()
		c.acceptPolled() // the application has asked for the next record
	}
}
