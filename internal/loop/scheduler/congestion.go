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
	committedBytes  int64     // of input, since the last check
	committedBefore int64     // between the two checks before that
}

// congestedAfter is how long records may wait, here or in the source.
const congestedAfter = 500 * time.Millisecond

// checkCongestion looks for records that have been waiting since the last check.
func (s *Scheduler[R]) checkCongestion() {
	isIdle := s.queued == 0 && len(s.running) == 0 && !s.more
	switch {
	case s.paused || s.suspended || s.stopping || s.checkAt.IsZero() && isIdle:
		s.checkAt = time.Time{}
		return
	case s.checkAt.IsZero():
	case !s.hasCome(s.checkAt):
		return
	default:
		s.committedBefore = s.committedBytes
		s.isCongested = s.isSourceStale() || s.hasWaitedSince(s.checkedSeq)
		if !s.isCongested {
			s.slowCalls = slowCalls{}
		}
		for _, p := range s.partitions {
			p.isDoubted = p.isDoubted && s.isCongested
			s.updateTickets(p)
			p.runAhead = runAhead[R]{} // a key may have become slower
		}
		s.reviewShares()
	}
	s.checkAt, s.checkedSeq, s.staleChecks, s.committedBytes = time.Time{}, s.seq, s.staleChecks+1, 0
	if !isIdle {
		s.checkAt = s.now.Add(congestedAfter)
		s.hasCome(s.checkAt)
	}
}

// isSourceStale reports whether records have been waiting in the source. A member that empties its buffer
// within seconds waits longer, because it would run out of work while a paused partition is resumed.
func (s *Scheduler[R]) isSourceStale() bool {
	return s.more && (s.staleChecks >= 3 || s.staleChecks >= 1 && !s.isFast())
}

// pace returns the bytes of input that are committed per second.
func (s *Scheduler[R]) pace() int64 {
	return max(s.committedBytes, s.committedBefore) * int64(time.Second/congestedAfter)
}

func (s *Scheduler[R]) isFast() bool { return s.pace() >= s.cfg.MaxBytes/4 }

func (s *Scheduler[R]) hasWaitedSince(seq uint64) bool {
	for id, line := range s.lines {
		if slices.ContainsFunc(line, func(t ticket[R]) bool { return t.partition.queues[id][0].seq <= seq }) {
			return true
		}
	}
	return slices.ContainsFunc(s.running, func(c *Call[R]) bool { return len(c.records) > 0 && c.records[0].seq <= seq })
}
