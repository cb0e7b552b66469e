package scheduler

import "slices"

func (s *Scheduler[R]) operationDone(outcome Outcome, res *Result[R]) {
	op, commit := s.operation, s.commit
	s.operation, s.commit, s.stalled, s.stallReports = opNone, Commit[R]{}, false, 0
	if s.isFlushed = false; outcome != Succeeded {
		s.undoAhead() // rule 9
	}
	switch {
	case op == opRelease:
		s.released(res)
		return
	case op == opWrite && outcome == Succeeded:
		return
	case op == opWrite:
		s.writeFailed(res)
	case op == opAbort:
	case commit.Trial:
		s.trialDone(commit.Calls[0], outcome, res)
	case outcome == Succeeded:
		s.committed(commit)
	default:
		s.commitFailed(commit, outcome, res)
	}
	s.open, s.mustAbort, s.quota.isApplied = false, false, false
	s.tidy()
	for _, p := range s.partitions {
		p.lastCommitting = nil
		s.scheduleMarkers(p)
	}
	s.unpark()
}

func (s *Scheduler[R]) committed(commit Commit[R]) {
	s.commitBackoff, s.commitErr = throttle{}, nil
	if !commit.Refresh {
		s.lastCommit = s.now
	}
	for _, o := range commit.Offsets {
		if p := s.byID[o.Partition]; p != nil {
			p.committed, p.committedAt, p.finished = o.Position, s.now, o.Finished.Within(0, p.cutAt)
		}
	}
	for _, c := range commit.Calls {
		s.succeeded(c)
		s.finish(c)
		for _, r := range c.records {
			if r.call == c {
				s.committedBytes += int64(r.Size)
				s.forgetFailures(r)
				s.remove(r)
			}
		}
		if c.Notice != nil && !c.Notice.Reported {
			notice := *c.Notice
			if c.DeadLetterOnly { // it may have only some of the records that were condemned together
				notice.Records = len(c.Rejected)
			}
			s.report(notice)
		}
	}
}

func (s *Scheduler[R]) commitFailed(commit Commit[R], outcome Outcome, res *Result[R]) {
	if s.failedWhileStopping = s.stopping; res.LetterRejected {
		s.lettersRejected(commit.Calls, res)
		return
	}
	s.policy.commitFailed(commit, outcome, *res)
}

// writeFailed applies the result to the calls that were in the transaction. The call that tried to
// join it is not at fault.
func (s *Scheduler[R]) writeFailed(res *Result[R]) {
	s.fail(slices.DeleteFunc(slices.Clone(s.done), func(c *Call[R]) bool { return !c.written }), res)
	for s.firstWritten() != nil {
		s.undo(s.firstWritten())
	}
	s.undoAllIfEnding(res)
}

// undoAllIfEnding spares the application work that a broken destination cannot commit.
func (s *Scheduler[R]) undoAllIfEnding(res *Result[R]) {
	if res.Failure == nil || !res.Failure.Ends {
		return
	}
	s.failedWhileStopping = true
	s.tidy()
	for _, p := range s.partitions {
		for r := p.head; r != nil; r = r.next {
			if r.call != nil && !r.call.LastDelivery {
				s.undo(r.call)
			}
		}
		p.drainUpTo = 0
	}
}

// operationFailed backs off after a failure for which no record is at fault.
func (s *Scheduler[R]) operationFailed(f Failure) {
	if !f.Ends && !s.stopping {
		f.Backoff = s.backOff(&s.commitBackoff, firstBackoff, s.seq)
		s.commitErr = f.Err
	}
	s.report(f)
}
