package scheduler

import "slices"

// operationDone applies the result of the destination's operation.
func (s *Scheduler[R]) operationDone(outcome Outcome, res *Result[R]) {
	op, commit := s.destination.end()
	s.writeAhead.setFlushed(false)
	if outcome != Succeeded {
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
	case op == opAbort: // its calls were undone before
	case commit.Trial:
		s.trialDone(commit.Calls[0], outcome, res)
	case outcome == Succeeded:
		s.committed(commit)
	default:
		s.commitFailed(commit, outcome, res)
	}
	s.destination.endTxn()
	s.quota.invalidate()
	s.tidy()
	for _, p := range s.partitions {
		p.lastCommitting = nil
		s.scheduleMarkers(p)
	}
	s.unpark()
}

// committed advances the partitions' offsets, removes the commit's records, and reports its dead letters.
func (s *Scheduler[R]) committed(commit Commit[R]) {
	s.destination.noteCommitted(commit, s.clock.now)
	s.fetchPause.noteCommit(s.clock.now.Sub(s.destination.startedAt), s.destination.endTook(s.clock.now))
	for _, o := range commit.Offsets {
		if p := s.byID[o.Partition]; p != nil {
			p.committed = o.Position
			p.committedAt = s.clock.now
			p.gaps.noteCommitted(o.Finished)
		}
	}
	for _, c := range commit.Calls {
		s.succeeded(c)
		s.finish(c)
		for _, r := range c.records {
			if r.call == c {
				s.congestion.noteCommitted(int64(r.Size))
				s.attempts.forget(r.id())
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
	s.shutdown.noteFailedCommit()
	if res.LetterRejected {
		s.lettersRejected(commit.Calls, res)
		return
	}
	s.policy.undoFailedCommit(commit, outcome, *res)
}

// writeFailed applies the result to the calls that were in the transaction. The call that tried to
// join it is not at fault.
func (s *Scheduler[R]) writeFailed(res *Result[R]) {
	written := slices.DeleteFunc(slices.Clone(s.pending.calls), func(c *Call[R]) bool { return !c.written })
	s.fail(written, res)
	s.undoWritten()
	s.undoAllIfEnding(res)
}

// undoAllIfEnding undoes all calls if the failure of a transaction ends the loop. That saves the application work which a
// broken destination cannot commit. Dead letters of a last delivery still get their attempt.
func (s *Scheduler[R]) undoAllIfEnding(res *Result[R]) {
	if res.Failure == nil || !res.Failure.Ends {
		return
	}
	s.shutdown.noteBrokenDestination()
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

// operationFailed reports a failure for which no record is at fault, and backs off.
func (s *Scheduler[R]) operationFailed(f Failure) {
	if !f.Ends && !s.shutdown.isActive {
		f.Backoff = s.backOff(&s.destination.backoff, firstBackoff, s.clock.seq)
		s.destination.noteError(f.Err)
	}
	s.report(f)
}
