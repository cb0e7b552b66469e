package shareconsumer

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/claimlog"
)

// This file is about records that a transaction may have committed already, of a consumer with a
// claim log. Two kinds are doubtful: those that were delivered before, and those of a transaction
// that this consumer has not committed, or of which it does not know the outcome. Poll does not
// return them before the log says that they are free.

func (p *sharePartition) logKey() claimlog.Partition {
	return claimlog.Partition{TopicID: p.key.topicID, Index: p.key.partition}
}

// hasDoubtful reports whether records wait for the claim log. c.mu is held.
func (c *Consumer) hasDoubtful() bool { return c.claims != nil && len(c.claims.doubtful) > 0 }

// doubts returns what tells which of the records of a fetch are doubtful. A delivery count of 1 is
// no proof, because a broker that was killed counts anew. So what was read of the log counts too. A
// record that another member has committed since is returned by Poll, and its Commit fails.
func (cl *claims) doubts(p *sharePartition, recs []lockedRecord) func(*lockedRecord) bool {
	all := claimlog.Ranges{{First: recs[0].offset, Last: recs[len(recs)-1].offset}}
	done, claimed := cl.log.Known(p.logKey(), all)
	unchecked := !cl.checked[p.topic] // Subscribe has added it during a Poll
	return func(r *lockedRecord) bool {
		return unchecked || r.deliveryCount > 1 || done.Has(r.offset) || claimed.Has(r.offset)
	}
}

// doubt has a record wait until the log says whether it is done. c.mu is held.
func (cl *claims) doubt(r *lockedRecord) {
	r.doubtful = true
	cl.doubtful = append(cl.doubtful, r)
	cl.arrived = true
	cl.startDeciding()
}

// giveBack makes the records of a transaction doubtful that was not committed, as far as is known.
// Poll gets new copies of them, and those without one are released. c.mu is held.
func (cl *claims) giveBack(recs []*lockedRecord, copies map[*lockedRecord]*kgo.Record) {
	now := cl.c.now()
	for _, r := range recs {
		fresh := copies[r]
		if r.isGone(now) {
			r.finish()
			if fresh != nil {
				cl.c.unbuffered = append(cl.c.unbuffered, fresh)
			}
			continue
		}
		r.stage, r.returnedAt, r.record, r.claimed = buffered, now, fresh, false
		r.doubtful = true
		cl.doubtful = append(cl.doubtful, r)
	}
}

// sort looks which of the doubtful records are done or free, by what was read of the log. c.mu is
// held.
func (cl *claims) sort() {
	c, now := cl.c, cl.c.now()
	var open, committed, free, release []*lockedRecord
	for _, r := range cl.doubtful {
		r.doubtful = false
		if r.stage == buffered && r.isGone(now) {
			r.finish()
		}
		if r.stage != buffered { // also if the application has marked it after an abort
			cl.drop(r)
			continue
		}
		done, claimed := cl.log.Known(r.from.partition.logKey(), claimlog.Ranges{{First: r.offset, Last: r.offset}})
		topic := r.from.partition.topic
		switch {
		case len(done) > 0 && cl.checked[topic]:
			committed = append(committed, r)
			cl.warnOfFirstDelivery(r, now)
			cl.drop(r)
		case len(claimed) > 0, c.subscribed[topic] && !cl.checked[topic]:
			r.doubtful = true
			open = append(open, r)
		case r.record == nil || !c.isWanted(topic):
			r.stage = delivered
			release = append(release, r)
			cl.drop(r)
		default:
			free = append(free, r)
		}
	}
	cl.doubtful = open
	for _, r := range free {
		c.buffer.push(r)
	}
	if len(free) > 0 {
		c.buffer.returnedFirst()
		c.buffer.sortPartitions() // later records have not waited
	}
	for _, a := range ackRanges(committed) {
		cl.skipped = append(cl.skipped, a.recs[0].from.partition.rangeOf(a))
	}
	cl.acknowledge(committed)
	c.mark(kgo.AckRelease, release)
}

// warnOfFirstDelivery warns, once a minute, if a record is skipped that the group delivers for
// the first time. That is the only sign of a reset which the start offsets do not show, because
// no member has noted them since the record was committed. c.mu is held.
func (cl *claims) warnOfFirstDelivery(r *lockedRecord, now time.Time) {
	if r.deliveryCount > 1 || !r.returnedAt.IsZero() || now.Sub(cl.warnedAt) < time.Minute {
		return
	}
	cl.warnedAt = now
	p := r.from.partition
	cl.c.log.Log(kgo.LogLevelWarn, "records are skipped in their first delivery, because the claim log has them as done; that is right after a change of leader, but after a reset of the group's offsets call BumpGeneration",
		"group", cl.c.group, "topic", p.topic, "partition", p.key.partition, "offset", r.offset)
}

// drop tells the hooks that no Poll returns a record.
func (cl *claims) drop(r *lockedRecord) {
	if r.record != nil {
		cl.c.unbuffered = append(cl.c.unbuffered, r.record)
	}
}

// dropAll forgets the doubtful records, which Close releases. c.mu is held.
func (cl *claims) dropAll() {
	for _, r := range cl.doubtful {
		cl.drop(r)
	}
	cl.doubtful = nil
}

// acknowledge acknowledges records that are committed, in the ordinary way. If that fails, they
// come again, and are skipped. c.mu is held.
func (cl *claims) acknowledge(recs []*lockedRecord) {
	c, now := cl.c, cl.c.now()
	earlier := false
	for _, r := range recs {
		r.committed = true
		if r.isGone(now) {
			r.acked = true
			r.finish()
			continue
		}
		status := kgo.AckAccept
		if r.stage == staged {
			status = r.status
		}
		r.stage = delivered
		earlier = c.markOne(status, r) || earlier
	}
	if earlier {
		c.sendPending() // sets the timer
	}
}

// startDeciding has decide run if there is something to decide. c.mu is held.
func (cl *claims) startDeciding() {
	if len(cl.doubtful) > 0 && !cl.deciding && !cl.c.isClosing() {
		cl.deciding = true
		cl.c.work.Go(cl.decide)
	}
}

// decide reads the log until it says of every doubtful record whether that is done.
func (cl *claims) decide() {
	c := cl.c
	for failures := 0; ; {
		c.mu.Lock()
		read := cl.log.ReadMore
		if cl.arrived {
			read, cl.arrived = cl.log.ReadToEnd, false
		}
		c.mu.Unlock()

		err := cl.prepare(c.closing)
		if err == nil {
			err = read(c.closing)
		}
		c.mu.Lock()
		if err == nil {
			failures = 0
			if !cl.arrived { // else some records may be claimed by what was not read
				cl.sort()
			}
			c.goOn()
		} else if !c.isClosing() {
			failures++
			cl.arrived = true
			c.pollErr = err
			c.wakeWaiters()
		}
		done := len(cl.doubtful) == 0 || c.isClosing()
		cl.deciding = !done
		c.unlockAndNotify()
		if done {
			return
		}
		if err != nil {
			pause(c.closing, backoff(failures))
		}
	}
}

func pause(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}
