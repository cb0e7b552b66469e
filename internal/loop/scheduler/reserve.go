package scheduler

import "time"

// reserve is a good record that a share group keeps uncommitted during a search. No record waits
// behind a failing one there, so nothing else would be left to probe with.
type reserve[R comparable] struct {
	record *Record[R] // nil if there is none; it is processed until it has been undone for a probe or a trial
	since  time.Time  // when the record became the reserve
}

func (rv *reserve[R]) set(r *Record[R], now time.Time) {
	rv.record = r
	rv.since = now
}

// forget ends the reserve if it is r.
func (rv *reserve[R]) forget(r *Record[R]) {
	if rv.record == r {
		rv.record = nil
	}
}

// call returns the call that has the reserve, or nil.
func (rv *reserve[R]) call() *Call[R] {
	if rv.record == nil {
		return nil
	}
	return rv.record.call
}

// output returns the bytes of output that no commit frees before the search ends.
func (rv *reserve[R]) output() int64 {
	if c := rv.call(); c != nil {
		return c.output
	}
	return 0
}

// reserveOrPeek chooses a share group's probe. Without a reserve, it looks for a record that has not been delivered.
func (s *Scheduler[R]) reserveOrPeek(failing *Record[R]) *Record[R] {
	if r := s.reserve.record; r != nil {
		if s.mayProbeWith(r) {
			return r
		}
		if s.lacksToken(r) {
			s.releaseReserve() // it would wait until this member gets another record
		}
	}
	s.peekBehind(failing)
	return nil
}

// wantsReserve reports whether a share group needs a record in reserve, or a newer one so that the
// current one can be committed.
func (s *Scheduler[R]) wantsReserve() bool {
	awaitsTrial := len(s.probes.trials) > 0 || s.destination.commit.Trial
	if !s.policy.needsReserve() || awaitsTrial {
		return false
	}
	r := s.reserve.record
	if r == nil {
		return true
	}
	keepFor := s.cfg.MaxBackoff
	if r.state != processed {
		keepFor = max(keepFor, s.cfg.RetryFor) // replacing it repeats a call
	}
	return s.clock.now.Sub(s.reserve.since) >= keepFor
}

// isReserveCandidate reports whether a reserve is wanted, and the record of a call that has returned could be it.
func (s *Scheduler[R]) isReserveCandidate(c *Call[R]) bool {
	hasOneAcceptedRecord := len(c.records) == 1 && len(c.Accepted) == 1
	if !hasOneAcceptedRecord || c.Alone || !s.wantsReserve() {
		return false
	}
	r := c.records[0]
	if s.evidence.tokens.isSpent(r.token) || s.cfg.isForOther(r.Value) {
		return false
	}
	endsSearch := s.retries.searched <= 1 && r.retry != nil && r.retry.isSearched()
	return !endsSearch
}

// needsTrialForReserve reports whether a call's record should become the reserve, but its result
// cannot just be held back: it is in the transaction already, or its output may be rejected.
func (s *Scheduler[R]) needsTrialForReserve(c *Call[R]) bool {
	wouldAbortOthers := len(s.pending.calls) > 0 && s.destination.hasOpenTxn
	return s.needsTrial(c) && !wouldAbortOthers && s.isReserveCandidate(c)
}

// takeAsReserve holds back the record of a processed call as the reserve, if it should, and reports whether it has.
func (s *Scheduler[R]) takeAsReserve(c *Call[R]) bool {
	if c.written || !c.counted || !s.isReserveCandidate(c) {
		return false
	}
	r := c.records[0]
	if r.token == 0 {
		r.token = s.evidence.tokens.issue()
	}
	s.setReserve(r)
	return true
}

// setReserve replaces the reserve.
func (s *Scheduler[R]) setReserve(r *Record[R]) {
	s.releaseReserve()
	s.reserve.set(r, s.clock.now)
}

func (s *Scheduler[R]) releaseReserveIfUnneeded() {
	if !s.policy.needsReserve() {
		s.releaseReserve()
	}
}

// releaseReserve lets the reserve be committed, or run again if its call was undone.
func (s *Scheduler[R]) releaseReserve() {
	r := s.reserve.record
	if r == nil {
		return
	}
	s.reserve.forget(r)
	if r.state == processed {
		r.call.tag = nil
		s.awaitCommit(r.call, s.clock.now)
	} else {
		s.list(r)
	}
}
