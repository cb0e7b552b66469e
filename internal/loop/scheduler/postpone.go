package scheduler

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// postponement is the part of a retry whose records wait because the application has asked for it.
//
// A postponed record holds up the same records as a failing one, and takes up the same memory and locks.
// So it has a retry too, and flow control counts it as failing. Without that, one partition that waits for
// an hour would fill the buffer. Whatever treats a failure as a sign of trouble must leave it out: the
// brakes, the evidence, probes, reports and the status.
//
// The retry keeps the history of earlier failures. Otherwise a poison record that is postponed between
// its failures would never be dead-lettered.
type postponement struct {
	isActive bool // the last call of the records has postponed them
	count    int  // how often they were postponed since they last failed
}

func (p *postponement) add() {
	p.isActive = true
	p.count++
}

// minPostponement keeps a handler that is always a moment early from spinning.
const minPostponement = 10 * time.Millisecond

func (r *Record[R]) isPostponed() bool { return r.retry != nil && r.retry.postponement.isActive }
func (r *Record[R]) hasFailed() bool   { return r.retry != nil && !r.retry.postponement.isActive }

// isOnlyPostponed reports whether the records are postponed, and have never failed.
func (g *retry[R]) isOnlyPostponed() bool { return g.postponement.isActive && g.failures == 0 }

// hasFailures reports whether p has a record that is failing, and not just postponed.
func (p *partition[R]) hasFailures() bool { return p.failing > p.postponed }

// postpone delays the records of a call with the verdict [Postponed], or only the Culprit if there is one.
// Each partition's records are then called apart, so that one cannot keep postponing the others.
func (s *Scheduler[R]) postpone(recs []*Record[R], res *Result[R]) {
	if i := slices.IndexFunc(recs, func(r *Record[R]) bool { return r.Value == res.Culprit }); i >= 0 {
		recs = recs[i : i+1]
	}
	s.shrinkCalls(recs[0].partition)
	g := retry[R]{since: s.clock.now}
	if old := recs[0].retry; old != nil {
		g = *old
	}
	g.postponement.add()
	g.history.notePostponed()
	g.outputRejected = false
	delay := max(res.RetryAfter, minPostponement)
	if res.RetryAfter <= 0 {
		delay = wait.Doubling(minPostponement, s.cfg.MaxBackoff).After(g.postponement.count)
	}
	g.due = s.clock.now.Add(delay)
	g.notBefore = g.due
	total := delay
	if g.isOnlyPostponed() {
		total = g.due.Sub(g.since)
	}
	s.retries.notePostponement(total)
	s.newRetriesAt(g.cuts(recs), recs, g)
}

// isolatesRetry reports whether a retry needs a transaction of its own. Records that were only postponed
// do not, unless calls join their transactions: another postponement would then abort the calls before it.
func (s *Scheduler[R]) isolatesRetry(g *retry[R]) bool {
	return s.cfg.IsolateRetries && (!g.isOnlyPostponed() || s.calls.hasJoined)
}

// postponedKeys returns the keys that wait for a postponement, so that no probe overtakes it.
func (s *Scheduler[R]) postponedKeys(p *partition[R]) map[uint64]bool {
	if p.postponed == 0 {
		return nil
	}
	keys := make(map[uint64]bool)
	for r := p.head; r != nil; r = r.next {
		if key, ok := s.cfg.Key(r.Value); ok && s.isNotDue(r) {
			keys[key] = true
		}
	}
	return keys
}

// isNotDue reports whether r is postponed until some later time.
func (s *Scheduler[R]) isNotDue(r *Record[R]) bool {
	return r.isPostponed() && r.retry.due.After(s.clock.now)
}

// isFullOfPostponed reports whether a share group must lock no more records in p. No brake slows down
// postponements, so one partition could fill the buffer before it counts as failing for long.
func (s *Scheduler[R]) isFullOfPostponed(p *partition[R]) bool {
	half := s.cfg.MaxBytes / 2
	if p.postponed == 0 || s.buffer.bytes < half {
		return false
	}
	return p.bytes >= half/int64(len(s.partitions))
}

// isOnlyPostponement reports whether a call has processed nothing because of a postponement. Its speed
// says nothing about how many records a share group should lock.
func (r *Result[R]) isOnlyPostponement() bool { return r.Undo && r.Mark.Verdict == Postponed }

// Postponements is what a share group's source needs to tell whether postponed records run into Kafka's limits.
type Postponements struct {
	// Longest is the longest time for which any record has been postponed so far. Consecutive postponements add up.
	Longest time.Duration
	// Idle has the partitions in which the member holds only postponed records. It is empty during a pause.
	Idle []IdlePartition
}

// IdlePartition is a partition in which the member holds only postponed records. The value changes when the oldest of
// them is finished, and when the member receives another record.
type IdlePartition struct {
	Partition PartitionID
	// Oldest is the lowest offset of the postponed records.
	Oldest int64

	newestSeq uint64 // makes the value differ once the member has received another record
}

// Postponements returns a snapshot of the postponed records.
func (s *Scheduler[R]) Postponements() Postponements {
	all := Postponements{Longest: s.retries.longestPostponement}
	if s.pause.isActive {
		return all
	}
	for _, p := range s.partitions {
		if p.postponed > 0 && p.postponed == p.records {
			oldest, _ := s.oldestOf(p)
			all.Idle = append(all.Idle, IdlePartition{Partition: p.id, Oldest: oldest.Offset, newestSeq: p.newestSeq})
		}
	}
	return all
}
