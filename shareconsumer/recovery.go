package shareconsumer

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// recovery hands the records that the finder has found to the application, through Poll. protocol.mu guards it.
//
// Such a record has no lock, because its claim or note alone finishes it. If it ends in any other way, as by an abort,
// a rewind or a release, a later search finds it again.
//
// One of the records may be what killed the last process. Poll therefore returns them in random order, one at first,
// and more as long as all get finished. Each restart thus finishes some of the others.
//
// Stopping at a dropped record was rejected: most are good ones whose workers were restarted in an outage. A default
// dead-letter topic was rejected too: it needs an ACL, a retention and a reader that nobody has planned for.
type recovery struct {
	claims *claims

	found         []*Record               // the records for the next Polls
	out           map[place]*lockedRecord // the records that Poll has returned, until settle finds that they have ended
	finishedInRow int                     // how many records were finished since one was not
}

const warnRecovering = "the share group has passed records that were never finished, so they are delivered again; " +
	"Kafka has dropped them at its delivery limit, or a member reads without this claim log"

// offer makes Poll return records. mu is not held.
func (rc *recovery) offer(ctx context.Context, found []*Record) {
	pr := rc.claims.proto
	pr.log.Log(pr.warnings.Level(warnRecovering), warnRecovering, "group", pr.group, "records", len(found),
		"topic", found[0].Topic, "partition", found[0].Partition, "offset", found[0].Offset)
	limit, _ := pr.settings.DeliveryLimit(ctx)
	for _, r := range found {
		r.lock.deliveryCount = int16(limit + 1)
		r.lock.from.needsNoLock = true
		pr.hooks.buffered(r.Record)
		r.lock.from.raw.keepContext(r.Record)
	}
	rand.Shuffle(len(found), func(i, j int) { found[i], found[j] = found[j], found[i] })
	pr.mu.Lock()
	defer pr.unlockAndNotify()
	rc.found = found
	if pr.isClosing() {
		rc.dropAll()
	}
	pr.wakeWaiters()
}

// take returns up to limit records. It leaves out those that a member has claimed meanwhile. mu is held.
func (rc *recovery) take(limit int) (recs []*Record) {
	pr := rc.claims.proto
	if len(rc.found) == 0 || pr.drained || pr.isClosing() {
		return nil
	}
	rc.settle()
	for len(rc.found) > 0 && len(recs) < min(limit, 1+rc.finishedInRow) {
		r := rc.found[0]
		rc.found[0] = nil
		rc.found = rc.found[1:]
		isDone, isClaimed := rc.claims.lookUp(r.lock)
		if isDone || isClaimed || !pr.isWanted(r.Topic) {
			rc.claims.drop(r.lock)
			continue
		}
		if pr.passesOver(r.Record) {
			rc.claims.drop(r.lock)
			pr.mark(kgo.AckAccept, []*lockedRecord{r.lock})
			continue
		}
		r.lock.extendWithoutLock(pr.now())
		r.lock.polledAt = timestampOf(pr.now())
		rc.out[r.lock.place()] = r.lock
		recs = append(recs, r)
	}
	slices.SortFunc(recs, func(a, b *Record) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
	})
	return recs
}

// extendWithoutLock gives the application a record for as long as a new lock would last. mu is held.
func (r *lockedRecord) extendWithoutLock(now time.Time) {
	r.deadline = now.Add(cmp.Or(r.from.proto.lockDuration, defaultLock))
}

// settle forgets the records that the application no longer has, and counts the finished ones. Without AutoRenew, a
// record ends at its deadline, like one with a lock. mu is held.
func (rc *recovery) settle() {
	pr := rc.claims.proto
	now := pr.now()
	anyFailed := false
	maps.DeleteFunc(rc.out, func(_ place, r *lockedRecord) bool {
		isFinished := r.acked && r.status != kgo.AckRelease
		hasExpired := r.stage == delivered && !pr.cfg.autoRenew && now.After(r.deadline)
		if r.stage != done && !hasExpired {
			return false
		}
		rc.finishedInRow++
		anyFailed = anyFailed || !isFinished
		return true
	})
	if anyFailed {
		rc.finishedInRow = 0
	}
}

// inProgress returns the offsets that the application has. mu is held.
func (rc *recovery) inProgress() map[claimlog.Partition]claimlog.Ranges {
	rc.settle()
	offsets := make(map[claimlog.Partition]claimlog.Ranges)
	for _, r := range rc.out {
		addRange(offsets, r.from.partition.logKey(), r.offset, r.offset)
	}
	return offsets
}

// deliveredAt returns the polled and unacknowledged record at a place, or nil. mu is held.
func (rc *recovery) deliveredAt(at place) *lockedRecord {
	if r := rc.out[at]; r != nil && r.stage == delivered {
		return r
	}
	return nil
}

// dropAll discards the records that no Poll has returned. mu is held.
func (rc *recovery) dropAll() {
	for _, r := range rc.found {
		rc.claims.drop(r.lock)
	}
	rc.found = nil
}
