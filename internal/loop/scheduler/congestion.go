package scheduler

import (
	"slices"
	"time"
)

// congestion notices that records have to wait. Only then do partitions take turns and get shares of the
// buffer, since both cost throughput.
type congestion struct {
	isCongested     bool
	checkAt         time.Time // zero while there is nothing to check
	checkedSeq      uint64    // at the last check
	staleChecks     int       // since the source's last turnover
	idleChecks      int       // in a row, at which at least half of the concurrent calls were idle
	hasAdvised      bool
	committedBytes  int64 // of input, since the last check
	committedBefore int64 // between the two checks before that
}

// congestedAfter is how long records may wait, here or in the source.
const congestedAfter = 500 * time.Millisecond

// checkCongestion looks for records that have been waiting since the last check.
func (s *Scheduler[R]) checkCongestion() {
	isIdle := s.queued == 0 && len(s.running) == 0 && !s.hasMore()
	switch {
	case s.paused || s.suspended || s.stopping || s.checkAt.IsZero() && isIdle:
		s.checkAt = time.Time{}
		return
	case s.checkAt.IsZero():
	case !s.hasCome(s.checkAt):
		return
	default:
		s.committedBefore = s.committedBytes
		s.countIdleCheck()
		s.isCongested = s.isSourceStale() || s.hasWaitedSince(s.checkedSeq)
		s.turns.review(s.isCongested, s.partitions)
		for _, p := range s.partitions {
			p.lead = keyLead[R]{} // a key may have become slower
		}
		s.policy.congestionChecked()
	}
	s.checkAt, s.checkedSeq, s.staleChecks, s.committedBytes = time.Time{}, s.seq, s.staleChecks+1, 0
	if !isIdle {
		s.checkAt = s.now.Add(congestedAfter)
		s.hasCome(s.checkAt)
	}
}

const (
	// starvedChecks in a row mean that the buffer lacks records that can run.
	starvedChecks = 2
	adviceChecks  = int(30 * time.Second / congestedAfter)
)

// countIdleCheck also tells the application, once, if gaps keep its calls idle.
func (s *Scheduler[R]) countIdleCheck() {
	if s.idleChecks++; s.cfg.Ordering != ByKey || 2*len(s.running) > s.cfg.Concurrency {
		s.idleChecks = 0
	}
	mayAdvise := s.idleChecks >= adviceChecks && !s.hasAdvised && s.cfg.FitsGaps == nil
	if !mayAdvise {
		return
	}
	if i := slices.IndexFunc(s.partitions, s.waitsForGap); i >= 0 {
		s.hasAdvised = true
		s.emit(GapsLimitSpeed{Partition: s.partitions[i].id})
	}
}

// waitsForGap reports whether p runs no further records only because its results cannot be committed.
func (s *Scheduler[R]) waitsForGap(p *partition[R]) bool {
	isFull, hasResults := p.isAtQuota || s.policy.room() <= 0, p.records-p.queued > s.cfg.Concurrency
	return p.lead.isHolding || isFull && hasResults
}

// isSourceStale reports whether records have been waiting in the source. A member that empties its buffer
// within seconds waits longer, because it would run out of work while a paused partition is resumed.
func (s *Scheduler[R]) isSourceStale() bool {
	return s.hasMore() && (s.staleChecks >= 3 || s.staleChecks >= 1 && !s.isFast())
}

// hasMore reports whether records have been fetched that are not in the buffer yet.
func (s *Scheduler[R]) hasMore() bool { return s.more || s.arrivals.hasAny() }

// isFast reports whether the member commits a quarter of MaxBytes in a second.
func (s *Scheduler[R]) isFast() bool {
	return max(s.committedBytes, s.committedBefore)*int64(time.Second/congestedAfter) >= s.cfg.MaxBytes/4
}

func (s *Scheduler[R]) hasWaitedSince(seq uint64) bool {
	for id, line := range s.turns.lines {
		if slices.ContainsFunc(line, func(t ticket[R]) bool { return s.hasWaited(t.partition.queues[id][0], seq) }) {
			return true
		}
	}
	return slices.ContainsFunc(s.running, func(c *Call[R]) bool { return c.hasWaited(seq) })
}
