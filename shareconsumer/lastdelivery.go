package shareconsumer

import (
	"context"
	"time"

	"github.com/ktxn/ktxn/internal/claimlog"
)

// The group archives a record whose lock is lost in its last delivery, so a loop or sink must
// dead-letter it without a lock. A stalled member may still have an earlier delivery. The dead letter
// is therefore committed under a claim, which lets only one of the two commit.

// minDeliveryLimit is the lowest limit that brokers allow.
const minDeliveryLimit = 2

// keepFrom makes Poll return the records with at least this delivery count even if their locks are
// lost before. The group will not deliver them again, so they would vanish without a report.
func (c *Consumer) keepFrom(deliveryCount int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastDelivery = deliveryCount
}

// isKept reports whether a record waits for Poll even without a lock. c.mu is held.
func (r *lockedRecord) isKept() bool {
	return r.stage == buffered && r.isLast() && r.record != nil && !r.from.c.isClosing()
}

// isLast reports whether a loop or sink may have the record in its last delivery. c.mu is held.
func (r *lockedRecord) isLast() bool {
	c := r.from.c
	return c.lastDelivery > 0 && int64(r.deliveryCount) >= c.lastDelivery
}

// unlocked returns a record by which a transaction claims an offset that the consumer holds no lock
// on. Nothing is acknowledged if it commits, and Poll does not return the record if it aborts. It
// serves for one transaction, and requires a claim log.
func (c *Consumer) unlocked(p *sharePartition, offset int64) *Record {
	from := &acquisition{c: c, partition: p, session: &session{lost: true}, unfinished: 1}
	return &Record{TopicID: p.key.topicID, lock: &lockedRecord{offset: offset, from: from, stage: delivered}}
}

// fateTimeout limits the read of the claim log in Finished. If it fails, the commit finds out.
const fateTimeout = time.Second

func (s *source) Finished(ctx context.Context, recs []*Record) (committed, forgotten []*Record) {
	c, cl := s.c, s.c.claims
	if cl == nil || len(recs) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, fateTimeout)
	defer cancel()
	_ = cl.log.ReadToEnd(ctx)
	c.mu.Lock()
	defer c.unlockAndNotify()
	var held []*lockedRecord
	for _, r := range recs {
		switch fate := cl.log.FateOf(r.lock.from.partition.logKey(), r.lock.offset); {
		case fate == claimlog.Committed || r.lock.committed:
			committed = append(committed, r)
		case fate == claimlog.Forgotten:
			forgotten = append(forgotten, r)
		default:
			continue
		}
		if r.lock.stage == delivered && !r.wasStaged {
			held = append(held, r.lock)
		}
	}
	cl.acknowledge(held)
	return committed, forgotten
}
