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

// unlocked returns a record by which a claim or a note finishes an offset that the consumer holds no lock
// on. No leader hears of it, and Poll does not return the record after an abort. It
// serves once, and requires a claim log.
func (t *transactions) unlocked(p *sharePartition, offset int64) *Record {
	from := &acquisition{proto: t.proto, partition: p, session: &shareSession{lost: true}, needsNoLock: true, unfinished: 1}
	return &Record{TopicID: p.key.topicID, lock: &lockedRecord{offset: offset, from: from, stage: delivered}}
}

// orUnlocked returns a copy of recs with a result of unlocked for each unacknowledged record that has lost its lock.
func (t *transactions) orUnlocked(recs []*Record) []*Record {
	pr := t.proto
	pr.mu.Lock()
	defer pr.mu.Unlock()
	now := pr.now()
	recs = slices.Clone(recs)
	for i, r := range recs {
		l := pr.lockOf(r)
		if l == nil || l.acked || l.from.needsNoLock {
			continue
		}
		if l.stage == done || l.hasLostLock(now) {
			l.finishLost()
			recs[i] = t.unlocked(l.from.partition, l.offset)
		}
	}
	return recs
}

// finishedTimeout limits the read of the claim log in finished. If it fails, the commit finds out.
const finishedTimeout = time.Second

// finished returns those of recs that the claim log lists as done. It acknowledges the ones among them that are
// still held.
func (t *transactions) finished(ctx context.Context, recs []*Record) (finished []*Record) {
	pr, cl := t.proto, t.claims
	if cl == nil || len(recs) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, finishedTimeout)
	defer cancel()
	_ = cl.log.ReadToEnd(ctx)
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	var held []*lockedRecord
	for _, r := range recs {
		if isDone, _ := cl.lookUp(r.lock); !isDone && !r.lock.committed {
			continue
		}
		finished = append(finished, r)
		if r.lock.stage == delivered && !r.wasStaged {
			held = append(held, r.lock)
		}
	}
	cl.acknowledge(held)
	return finished
}

// lookUp reports whether the log, as far as it has been read, lists a record as done, or has an open claim on it.
func (cl *claims) lookUp(r *lockedRecord) (isDone, isClaimed bool) {
	done, claimed := cl.log.Known(r.from.partition.logKey(), claimlog.Ranges{{First: r.offset, Last: r.offset}})
	return len(done) > 0, len(claimed) > 0
}
