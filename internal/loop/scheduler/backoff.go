package scheduler

import (
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// throttle is a backoff that doubles with each consecutive failure.
type throttle struct {
	failures int
	until    time.Time
	seq      uint64 // of the last failure that counted
}

const (
	// searchBackoff is short because bisecting a batch takes several failures in a row.
	searchBackoff = 10 * time.Millisecond
	firstBackoff  = wait.DefaultFirst
)

// backOff records the failure of an attempt that began at a seq, and returns the wait. Concurrent
// attempts that fail together count once.
func (s *Scheduler[R]) backOff(t *throttle, first time.Duration, began uint64) time.Duration {
	if began >= t.seq {
		t.failures, t.seq = t.failures+1, s.nextSeq()
	}
	delay := wait.Doubling(first, s.cfg.MaxBackoff).After(t.failures)
	t.until = s.now.Add(delay)
	return delay
}

// brakes slow down calls after failures, until the next success.
//
// Each partition has its own. With only common ones, every healthy record's success would release
// another wave of a failing tenant's calls, and their failures would hold up the next healthy record.
// The member's brakes are for an outage, in which a thousand partitions would each retry once a second.
type brakes struct {
	// Delayed records back off separately, or one poison record would slow down all others.
	backoff, delayedBackoff throttle
}

// outagePartitions is how many partitions must begin to fail, with no success in between, before the
// member's brakes also hold those that have not failed.
const outagePartitions = 3

func (b *brakes) of(id queueID) *throttle {
	if id == delayed {
		return &b.delayedBackoff
	}
	return &b.backoff
}

// brake follows the failure of records that came from a queue, and returns their wait.
func (s *Scheduler[R]) brake(recs []*Record[R], id queueID, began uint64) time.Duration {
	delay := s.backOff(s.of(id), searchBackoff, began)
	var last *partition[R]
	for _, r := range recs {
		if p := r.partition; p != last {
			if !p.hasFailures() {
				s.newlyFailing++
			}
			last, delay = p, max(delay, s.backOff(p.of(id), searchBackoff, began))
		}
	}
	return delay
}

// brakeSearch follows a failure like brake, but shortens the backoff while a sink bisects a batch that has failed both before
// and after a success. Such a batch has a poison record. A run of a thousand takes two thousand calls to bisect, and no
// success ends the backoff meanwhile, so each of those calls would wait for MaxBackoff.
// A loop needs no such rule, because its backoff is short and its handler can name the record in a plain error.
func (s *Scheduler[R]) brakeSearch(recs []*Record[R], g *retry[R], id queueID, c *Call[R]) time.Duration {
	delay := s.brake(recs, id, c.seq)
	hasPoison := !g.retriable && s.lastSuccess > g.firstFailure
	if id != split || !hasPoison || !s.cfg.CannotUndoCalls {
		return delay
	}
	p := recs[0].partition
	s.pace(p, &s.backoff)
	s.pace(p, &p.backoff)
	return p.backoff.until.Sub(s.now)
}

// easeBrakes lets a record whose clock runs retry after only its own backoff. The brakes admit one serial
// call a second, so eight poison records would get few attempts. A partition with many failing records keeps
// a brake, or they would flood the service that fails them: see pace.
func (s *Scheduler[R]) easeBrakes(p *partition[R], g *retry[R], hadClock bool) {
	hasJustStarted := g.clockStarted && !hadClock
	isRunning := g.clockStarted && !g.retriable && s.unexplained == 0 && !g.hasFailedFor(s.cfg.RetryFor)
	if hasJustStarted || isRunning {
		s.delayedBackoff = throttle{}
	}
	switch {
	case hasJustStarted || isRunning && p.failing-p.postponed <= fewRecords:
		p.delayedBackoff = throttle{}
	case isRunning:
		s.pace(p, &p.delayedBackoff)
	}
}

// pace shortens a backoff, so that each of a partition's failing records gets the attempts within RetryFor that
// [lineWait] requires.
func (s *Scheduler[R]) pace(p *partition[R], t *throttle) {
	attempts := minTriesInLine * max(1, p.failing-p.postponed)
	t.until = sooner(t.until, s.now.Add(s.cfg.RetryFor/time.Duration(attempts)))
}

func (s *Scheduler[R]) isBraked(p *partition[R], id queueID) bool {
	isCommon := p.hasFailures() || s.newlyFailing >= outagePartitions || s.cfg.Retry == Postpone
	return isCommon && s.holds(s.of(id)) || s.holds(p.of(id))
}

func (s *Scheduler[R]) holds(t *throttle) bool { return !s.hasCome(t.until) }
