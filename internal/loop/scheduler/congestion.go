package scheduler

import (
	"slices"
	"time"
)

// congestion notices that records have to wait. Only then do partitions take turns and get quotas,
// since both cost throughput. It checks at intervals of congestedAfter, for as long as the member has work.
type congestion struct {
	isCongested bool      // the result of the last check
	checkAt     time.Time // when the next check is due; zero while there is nothing to check
	checkedSeq  uint64    // the seq at which the current interval began
	staleChecks int       // how many intervals have begun since the source's last turnover
	idleChecks  int       // how many checks in a row have found at least half of the concurrent calls idle
	hasAdvised  bool      // the application has got [GapsLimitSpeed]

	committedBytes   int64 // how much input was committed in the current interval
	outrunsResponses bool  // the last check found no congestion, and half of MaxBytes committed per second
}

// congestedAfter is how long records may wait, here or in the source.
const congestedAfter = 500 * time.Millisecond

const (
	// starvedChecks idle checks in a row mean that the buffer lacks records that can run.
	starvedChecks = 2
	// adviceChecks idle checks in a row are worth a [GapsLimitSpeed].
	adviceChecks = int(30 * time.Second / congestedAfter)
)

func (c *congestion) stopChecking() { c.checkAt = time.Time{} }

// beginInterval starts the time that the next check looks back on. An idle member schedules no check.
func (c *congestion) beginInterval(clock *clock, isIdle bool) {
	c.checkAt = time.Time{}
	c.checkedSeq = clock.seq
	c.staleChecks++
	c.committedBytes = 0
	if !isIdle {
		c.checkAt = clock.now.Add(congestedAfter)
		clock.wakeBy(c.checkAt)
	}
}

// endInterval counts a check. areCallsIdle means that at least half of the concurrent calls are idle.
func (c *congestion) endInterval(areCallsIdle bool) {
	if areCallsIdle {
		c.idleChecks++
	} else {
		c.idleChecks = 0
	}
}

func (c *congestion) setCongested(isCongested bool, maxBytes int64) {
	c.isCongested = isCongested
	c.outrunsResponses = !isCongested && c.bytesPerSecond() >= maxBytes/2
}

// noteTurnover records that every partition has had a chance to be fetched: see [Fetched.Turnover].
func (c *congestion) noteTurnover() { c.staleChecks = 0 }

func (c *congestion) noteCommitted(bytes int64) { c.committedBytes += bytes }

func (c *congestion) noteAdvised() { c.hasAdvised = true }

// isStarved reports whether the calls have been idle for lack of records that can run.
func (c *congestion) isStarved() bool { return c.idleChecks >= starvedChecks }

// isTurnoverLate reports whether a partition may have waited too long for a fetch. A member that empties its buffer
// within seconds waits longer, because it would run out of work while a paused partition is resumed. So a rotation of the
// brokers' responses may take about half a second, or 1.5 s in such a member, before partitions take turns.
func (c *congestion) isTurnoverLate(maxBytes int64) bool {
	if c.isFast(maxBytes) {
		return c.staleChecks >= 3
	}
	return c.staleChecks >= 1
}

// isFast reports whether the member commits a quarter of MaxBytes in a second.
func (c *congestion) isFast(maxBytes int64) bool { return c.bytesPerSecond() >= maxBytes/4 }

// bytesPerSecond returns the rate of committed input. It runs only during a check, when committedBytes covers a whole interval.
func (c *congestion) bytesPerSecond() int64 {
	return c.committedBytes * int64(time.Second/congestedAfter)
}

// checkCongestion runs the check for congestion if it is due, and schedules the next one.
func (s *Scheduler[R]) checkCongestion() {
	isHalted := s.pause.isActive || s.rebalance.isSuspended || s.shutdown.isActive
	isIdle := s.queued == 0 && len(s.calls.running) == 0 && !s.hasMore()
	isScheduled := !s.congestion.checkAt.IsZero()
	switch {
	case isHalted, isIdle && !isScheduled:
		s.congestion.stopChecking()
	case !isScheduled:
		s.congestion.beginInterval(&s.clock, isIdle)
	case s.clock.dueOrWake(s.congestion.checkAt):
		s.measureCongestion()
		s.congestion.beginInterval(&s.clock, isIdle)
	}
}

// measureCongestion looks for records that have been waiting since the last check, and passes the result to the parts
// that depend on it.
func (s *Scheduler[R]) measureCongestion() {
	areCallsIdle := s.cfg.Ordering == ByKey && 2*len(s.calls.running) <= s.cfg.Concurrency
	s.congestion.endInterval(areCallsIdle)
	s.adviseOnGaps()
	isSourceStale := s.hasMore() && s.congestion.isTurnoverLate(s.cfg.MaxBytes)
	s.congestion.setCongested(isSourceStale || s.hasWaitedSince(s.congestion.checkedSeq), s.cfg.MaxBytes)
	s.turns.setCongested(s.congestion.isCongested, s.partitions)
	for _, p := range s.partitions {
		p.lead.reset() // a key may have become slower
	}
	s.policy.redivideBuffer()
}

// adviseOnGaps tells the application, once, if gaps keep its calls idle.
func (s *Scheduler[R]) adviseOnGaps() {
	isIdleForLong := s.congestion.idleChecks >= adviceChecks
	if !isIdleForLong || s.congestion.hasAdvised || s.cfg.FitsGaps != nil {
		return
	}
	if i := slices.IndexFunc(s.partitions, s.waitsForGap); i >= 0 {
		s.congestion.noteAdvised()
		s.emit(GapsLimitSpeed{Partition: s.partitions[i].id})
	}
}

// waitsForGap reports whether p runs no further records only because its results cannot be committed.
func (s *Scheduler[R]) waitsForGap(p *partition[R]) bool {
	takesNoRecords := p.quota.isReached || s.policy.freeBytes() <= 0
	holdsResults := p.records-p.queued > s.cfg.Concurrency
	return p.lead.isHolding || takesNoRecords && holdsResults
}

// hasMore reports whether records have been fetched that are not in the buffer yet.
func (s *Scheduler[R]) hasMore() bool { return s.fetch.hasMore || s.arrivals.hasAny() }

// hasWaitedSince reports whether a record that was fetched by seq is still first in a queue, or still running.
func (s *Scheduler[R]) hasWaitedSince(seq uint64) bool {
	for id, line := range s.turns.lines {
		if slices.ContainsFunc(line, func(t ticket[R]) bool { return s.hasWaited(t.partition.queues[id][0], seq) }) {
			return true
		}
	}
	return slices.ContainsFunc(s.calls.running, func(c *Call[R]) bool { return c.hasWaited(seq) })
}
