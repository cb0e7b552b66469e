package scheduler

import (
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// throttle is a backoff that doubles with each consecutive failure.
type throttle struct {
	failures int       // how many failures in a row have counted
	until    time.Time // when the backoff ends
	seq      uint64    // the seq of the last failure that counted
}

const (
	// searchBackoff is short because bisecting a batch takes several failures in a row.
	searchBackoff = 10 * time.Millisecond
	firstBackoff  = wait.DefaultFirst
)

// fail records the failure of an attempt that began at a seq, and returns the wait, which doubles from first up to longest.
// Concurrent attempts that fail together count once.
func (t *throttle) fail(clock *clock, first, longest time.Duration, began uint64) time.Duration {
	if began >= t.seq {
		t.failures++
		t.seq = clock.nextSeq()
	}
	delay := wait.Doubling(first, longest).After(t.failures)
	t.until = clock.now.Add(delay)
	return delay
}

func (t *throttle) reset() { *t = throttle{} }

// endBy shortens the backoff, but keeps the count of failures.
func (t *throttle) endBy(at time.Time) { t.until = sooner(t.until, at) }

// backOff calls t.fail with the scheduler's clock and MaxBackoff.
func (s *Scheduler[R]) backOff(t *throttle, first time.Duration, began uint64) time.Duration {
	return t.fail(&s.clock, first, s.cfg.MaxBackoff, began)
}

// isBackingOff reports whether t's backoff has not ended yet. If so, it arranges for a Tick at its end.
func (s *Scheduler[R]) isBackingOff(t *throttle) bool { return !s.clock.dueOrWake(t.until) }

// brakes slow down calls after failures, until the next success.
//
// Each partition has its own. With only common ones, every healthy record's success would release
// another wave of a failing tenant's calls, and their failures would hold up the next healthy record.
// The member's brakes are for an outage, in which a thousand partitions would each retry once a second.
type brakes struct {
	backoff throttle // holds the fresh and split queues
	// delayedBackoff holds the delayed queue. It is separate, or one poison record would slow down all others.
	delayedBackoff throttle
}

// outagePartitions is how many partitions must begin to fail, with no success in between, before the
// member's brakes also hold those that have not failed.
const outagePartitions = 3

// of returns the throttle that holds a queue.
func (b *brakes) of(id queueID) *throttle {
	if id == delayed {
		return &b.delayedBackoff
	}
	return &b.backoff
}

// release ends both backoffs.
func (b *brakes) release() { *b = brakes{} }

// brake applies the member's and the partitions' brakes after the failure of records that came from a queue, in a call that
// began at a seq. It returns the longest wait.
func (s *Scheduler[R]) brake(recs []*Record[R], id queueID, began uint64) time.Duration {
	delay := s.backOff(s.brakes.of(id), searchBackoff, began)
	var last *partition[R]
	for _, r := range recs {
		p := r.partition
		if p == last {
			continue
		}
		last = p
		if !p.hasFailures() {
			s.retries.noteNewlyFailing()
		}
		partitionDelay := s.backOff(p.brakes.of(id), searchBackoff, began)
		delay = max(delay, partitionDelay)
	}
	return delay
}

// brakeSearch calls brake, but shortens the backoff while a sink bisects a batch that has failed both before
// and after a success. Such a batch has a poison record. A run of a thousand takes two thousand calls to bisect, and no
// success ends the backoff meanwhile, so each of those calls would wait for MaxBackoff.
// A loop needs no such rule, because its backoff is short and its handler can name the record in a plain error.
func (s *Scheduler[R]) brakeSearch(recs []*Record[R], g *retry[R], id queueID, c *Call[R]) time.Duration {
	delay := s.brake(recs, id, c.seq)
	isSinkBisecting := id == split && s.cfg.CannotUndoCalls
	hasPoison := !g.retriable && s.evidence.lastSuccess > g.history.firstFailure
	if !hasPoison || !isSinkBisecting {
		return delay
	}
	p := recs[0].partition
	s.pace(p, &s.brakes.backoff, s.cfg.RetryFor)
	s.pace(p, &p.brakes.backoff, s.cfg.RetryFor)
	return p.brakes.backoff.until.Sub(s.clock.now)
}

// easeBrakes lets a record whose clock runs retry after only its own backoff. The brakes admit one serial
// call a second, so eight poison records would get few attempts. A partition with many failing records keeps
// a brake, or they would flood the service that fails them: see pace.
func (s *Scheduler[R]) easeBrakes(p *partition[R], g *retry[R], hadClock bool) {
	if !g.history.clockStarted {
		return
	}
	hasJustStarted := !hadClock
	if !hasJustStarted && !s.isClockRunning(g) {
		return
	}
	s.brakes.delayedBackoff.reset()
	if hasJustStarted || p.failing-p.postponed <= fewRecords {
		p.brakes.delayedBackoff.reset()
	} else {
		s.pace(p, &p.brakes.delayedBackoff, s.cfg.timeInLine(s.cfg.RetryFor))
	}
}

// pace shortens a backoff, so that each of a partition's failing records gets the attempts that [lineWait] requires
// within the given time. The loop thus retries them just often enough for their clocks to run side by side within RetryFor.
func (s *Scheduler[R]) pace(p *partition[R], t *throttle, within time.Duration) {
	attempts := minTriesInLine * max(1, p.failing-p.postponed)
	t.endBy(s.clock.now.Add(within / time.Duration(attempts)))
}

// isBraked reports whether the member's brakes or p's own hold one of p's queues.
func (s *Scheduler[R]) isBraked(p *partition[R], id queueID) bool {
	mayBeOutage := s.retries.newlyFailing >= outagePartitions || s.cfg.Retry == Postpone
	obeysMember := p.hasFailures() || mayBeOutage
	if obeysMember && s.isBackingOff(s.brakes.of(id)) {
		return true
	}
	return s.isBackingOff(p.brakes.of(id))
}
