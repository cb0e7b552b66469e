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

// A loop or sink follows the claim log while it has records in their last delivery. Otherwise:
//
//  1. A lock is lost. The group archives the record, and its start offset passes it.
//  2. A member writes a checkpoint with that offset as the floor, and trims the log.
//  3. The record's dead letter or output cannot be committed, since the record counts as done.
//
// While the member follows the log, its view ignores floors above those records: see claimlog.Log.Hold.
// If the member still misses a trimmed entry, its rebuilt view cannot tell an archived record from a
// committed one, and the member only reports the record.

// follow starts followLoop if a fetched record is in its last delivery. mu is held.
func (cl *claims) follow(r *lockedRecord) {
	if !r.isLast() || cl.proto.isClosing() {
		return
	}
	if cl.followed = append(cl.followed, r); len(cl.followed) == 1 {
		cl.proto.work.Go(cl.followLoop)
	}
}

// followLoop reads the log until no record is followed.
func (cl *claims) followLoop() {
	for failures := 0; cl.holdFollowed(); {
		if cl.log.ReadMore(cl.proto.closing) == nil { // Poll and Commit report its errors
			failures = 0
			continue
		}
		failures++
		backoff.Sleep(cl.proto.closing, failures)
	}
}

// holdFollowed holds the floor below the records that the member may still commit, and reports
// whether there are any.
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
		if isFinished || !mayStillFinish || !r.isLast() {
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
