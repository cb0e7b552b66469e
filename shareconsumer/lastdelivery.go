package shareconsumer

import (
	"context"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// The group archives a record whose lock is lost in its last delivery, so a loop or sink must
// dead-letter it without a lock. A stalled member may still have an earlier delivery. The dead letter
// is therefore committed under a claim, which lets only one of the two commit.

// unlocked returns a record by which a transaction claims an offset that the consumer holds no lock
// on. Nothing is acknowledged if it commits, and Poll does not return the record if it aborts. It
// serves for one transaction, and requires a claim log.
func (t *transactions) unlocked(p *sharePartition, offset int64) *Record {
	from := &acquisition{proto: t.proto, partition: p, session: &shareSession{lost: true}, unfinished: 1}
	return &Record{TopicID: p.key.topicID, lock: &lockedRecord{offset: offset, from: from, stage: delivered}}
}

// fateTimeout limits the read of the claim log in finished. If it fails, the commit finds out.
const fateTimeout = time.Second

// finished returns those of recs that the claim log lists as committed, and those whose fate it has
// forgotten. It acknowledges the ones among them that are still held.
func (t *transactions) finished(ctx context.Context, recs []*Record) (committed, forgotten []*Record) {
	pr, cl := t.proto, t.claims
	if cl == nil || len(recs) == 0 {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, fateTimeout)
	defer cancel()
	_ = cl.log.ReadToEnd(ctx)
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	var held []*lockedRecord
	for _, r := range recs {
		fate := cl.log.FateOf(r.lock.from.partition.logKey(), r.lock.offset)
		switch {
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

// A loop or sink follows the claim log while it has records in their last delivery. Otherwise:
//
//  1. A lock is lost. The group archives the record, and its start offset passes it.
//  2. A member writes a checkpoint with that offset as the floor, and trims the log.
//  3. The record's dead letter or output cannot be committed, since the record counts as done.
//
// While the member follows the log, its view ignores floors above those records: see claimlog.Log.Hold.
// If the member still misses a trimmed entry, its rebuilt view cannot tell an archived record from a
// committed one, and the member only reports the record.

// follow adds a fetched record to cl.followed if it is in its last delivery, and starts followLoop for
// the first such record. mu is held.
func (cl *claims) follow(r *lockedRecord) {
	if !r.isLastDelivery() || cl.proto.isClosing() {
		return
	}
	cl.followed = append(cl.followed, r)
	if len(cl.followed) == 1 {
		cl.proto.work.Go(cl.followLoop)
	}
}

// followLoop reads the log until no record is followed.
func (cl *claims) followLoop() {
	failures := 0
	for cl.holdFollowed() {
		err := cl.log.ReadMore(cl.proto.closing) // Poll and Commit report the log's errors
		if err == nil {
			failures = 0
			continue
		}
		failures++
		backoff.Sleep(cl.proto.closing, failures)
	}
}

// holdFollowed removes the records that the member can no longer commit from cl.followed, and keeps the
// view's floors from passing the others. It reports whether any are left.
func (cl *claims) holdFollowed() bool {
	pr := cl.proto
	pr.mu.Lock()
	defer pr.mu.Unlock()
	from := make(map[claimlog.Partition]int64)
	cl.followed = slices.DeleteFunc(cl.followed, func(r *lockedRecord) bool {
		p := r.from.partition.logKey()
		fate := cl.log.FateOf(p, r.offset)
		r.committed = r.committed || fate == claimlog.Committed // the floor may pass it from now on
		isAbandoned := !r.withMember && r.stage != buffered && r.stage != staged
		isFinished := fate != claimlog.Unfinished || r.acked
		mayStillFinish := !isAbandoned && !pr.isClosing()
		if isFinished || !mayStillFinish || !r.isLastDelivery() {
			return true
		}
		if lowest, ok := from[p]; !ok || r.offset < lowest {
			from[p] = r.offset
		}
		return false
	})
	cl.log.Hold(from)
	return len(from) > 0
}
