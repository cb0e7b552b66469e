package scheduler

import (
	"fmt"
	"slices"
	"time"
)

// overdueAfter is how long a call may take to notice that its context is done.
const overdueAfter = 100 * time.Millisecond

// overdueAt returns when a call is reported for ignoring its context.
func (s *Scheduler[R]) overdueAt(c *Call[R]) time.Time {
	return c.Began.Add(s.cfg.CallTimeout + overdueAfter)
}

// watchCalls deals with calls that ignore their context: it reports them, expels them, and abandons them in a shutdown.
func (s *Scheduler[R]) watchCalls() {
	mayAbandon := s.shutdown.isActive && s.cfg.ErrStuck != nil && len(s.calls.running) > 0
	if mayAbandon && s.clock.dueOrWake(s.shutdown.stuckAt) {
		s.abandonCalls()
	}
	if s.cfg.CallTimeout == 0 {
		return
	}
	for _, c := range s.calls.running {
		if !s.clock.dueOrWake(s.overdueAt(c)) {
			break
		}
		if !c.overdue {
			c.overdue = true
			s.report(Failure{Op: "wait for handler", Records: len(c.Records), Err: s.overdueErr(c)})
		}
	}
	s.policy.expelStuckCalls()
}

// isStuck reports whether a call has run for so long that it may be expelled.
func (s *Scheduler[R]) isStuck(c *Call[R]) bool {
	return s.clock.dueOrWake(c.Began.Add(s.cfg.CallTimeout + ExpelAfter))
}

func (s *Scheduler[R]) overdueErr(c *Call[R]) error {
	return s.cfg.describe(c.Records[0], fmt.Errorf(
		"the handler is still running after HandlerTimeout (%v); after the rebalance timeout (%v) other members may get its records: "+
			"raise HandlerTimeout or lower MaxRecords, and do not wait for a promise in the handler",
		s.cfg.CallTimeout, s.cfg.CallTimeout+ExpelAfter))
}

// abandonCalls stops waiting for the running calls.
func (s *Scheduler[R]) abandonCalls() {
	records := 0
	for _, c := range slices.Clone(s.calls.running) {
		records += len(c.Records)
		for _, r := range c.records {
			if r.call == c {
				r.cause = &s.cfg.ErrStuck
			}
		}
		s.undo(c)
		s.callDone(c, nil)
	}
	s.report(*Ending(s.cfg.CallOp, records, s.cfg.ErrStuck))
}
