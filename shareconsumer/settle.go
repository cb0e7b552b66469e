package shareconsumer

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnsession"
)

// Discard has nothing to wait for: requests are the session's.
func (stager) Discard(context.Context) error { return nil }

// Settle gives the records back, or ends them.
func (st stager) Settle(v txnsession.Verdict) {
	c := st.c
	back := v == txnsession.Aborted || v == txnsession.Nothing
	copies := st.copiesToReturn(back)
	c.mu.Lock()
	defer c.unlockAndNotify()
	recs := c.takeStaged(st.s)
	if back {
		c.giveBack(recs, copies)
	} else {
		c.noteCommit(recs)
		for _, r := range recs {
			r.acked = true
			r.finish()
		}
	}
	c.goOn()
}

// takeStaged takes the records out of the session's transaction. c.mu is held.
func (c *Consumer) takeStaged(s *txnsession.Session) []*lockedRecord {
	recs := c.staged[s]
	delete(c.staged, s)
	for _, r := range recs {
		r.txn, r.unconfirmed, r.from.firstExpiryKnown = nil, false, false
	}
	return recs
}

// isGone reports whether the consumer can do nothing any more for a record that a transaction had.
func (r *lockedRecord) isGone(now time.Time) bool {
	return r.from.lost() || now.After(r.deadline) || r.redelivered || r.from.c.isClosing()
}

// giveBack has Poll return records of a transaction that was not committed, in new copies. Those
// without a copy are released. c.mu is held.
func (c *Consumer) giveBack(recs []*lockedRecord, copies map[*lockedRecord]*kgo.Record) {
	now := c.now()
	var release []*lockedRecord
	for _, r := range recs {
		fresh := copies[r]
		switch {
		case r.isGone(now):
			r.finish()
		case fresh == nil || !c.isWanted(r.from.partition.topic):
			r.stage, r.returnedAt = delivered, now
			release = append(release, r)
		default:
			r.stage, r.returnedAt, r.record = buffered, now, fresh
			c.buffer.push(r)
			continue
		}
		if fresh != nil { // it has changed since
			c.unbuffered = append(c.unbuffered, fresh)
		}
	}
	c.buffer.returnedFirst()
	c.mark(kgo.AckRelease, release)
}

// goOn goes on after the end of a transaction. c.mu is held.
func (c *Consumer) goOn() {
	c.sendPending()
	c.closeWhenSettled()
	c.wakeWaiters()
}

// copiesToReturn returns the records that Poll is to return again as they were read, since the
// application may have changed its own. It tells the hooks of them, before Poll can.
func (st stager) copiesToReturn(back bool) map[*lockedRecord]*kgo.Record {
	c := st.c
	if !back || c.cfg.releaseOnAbort {
		return nil
	}
	var recs []*lockedRecord
	c.mu.Lock()
	for _, r := range c.staged[st.s] {
		if c.isWanted(r.from.partition.topic) && !c.isClosing() {
			recs = append(recs, r)
		}
	}
	c.mu.Unlock()
	copies := c.reread(recs, true) // the broker sends the others again
	for _, h := range c.hooks.onBuffered {
		for _, rec := range copies {
			h.OnFetchRecordBuffered(rec)
		}
	}
	return copies
}
