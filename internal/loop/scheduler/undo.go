package scheduler

import "errors"

// undo drops a call's result and requeues its records, along with those of the calls that had to
// wait for it (rule 5).
func (s *Scheduler[R]) undo(c *Call[R]) {
	if c.state == callAhead {
		defer s.undoAhead()
	}
	switch c.state {
	case callCanceled, callFinished:
		return
	case callRunning:
		c.state = callCanceled
		if !c.Probe { // a probe is excluded already
			s.exclude(c)
		}
		s.calls.cancelJoin(c)
		s.emit(CancelCall[R]{Call: c})
	default:
		s.finish(c)
		s.emit(Discard[R]{Call: c})
	}
	for _, r := range c.records {
		if r.call == c {
			s.requeue(r, c)
		}
	}
	if !c.written {
		return
	}
	s.destination.requireAbort()
	if !s.cfg.AtLeastOnce {
		s.undoWritten()
	}
}

// undoWritten undoes every call that has output in the open transaction, unless that is being committed.
func (s *Scheduler[R]) undoWritten() {
	for c := s.firstWritten(); c != nil; c = s.firstWritten() {
		s.undo(c)
	}
}

// firstWritten returns a call that has output in the open transaction, unless that is being
// committed.
func (s *Scheduler[R]) firstWritten() *Call[R] {
	for _, calls := range [][]*Call[R]{s.pending.calls, s.calls.running} {
		for _, c := range calls {
			if c.written && c.state != callCanceled {
				return c
			}
		}
	}
	return nil
}

var errUndone = errors.New("its call was not committed")

// requeue takes a record out of call c, and undoes the call that has its successor.
func (s *Scheduler[R]) requeue(r *Record[R], c *Call[R]) {
	r.call = nil
	r.Untouched = false
	if r.cause == nil {
		r.cause = &errUndone
	}
	if r.chain != nil && !r.waits {
		r.chain.continueAt(r.place)
	}
	s.setState(r, queued)
	s.list(r)
	next := r.successor
	if next == nil {
		return
	}
	next.waits = true
	s.unlist(next)
	isInLaterCall := next.call != nil && next.call != c
	if isInLaterCall && !next.call.Probe { // a probe has not waited for r
		s.undo(next.call)
	}
}

// fail undoes calls, and applies the result to their records.
func (s *Scheduler[R]) fail(calls []*Call[R], res *Result[R]) {
	var recs []*Record[R]
	for _, c := range calls {
		for _, r := range c.records {
			if r.call == c {
				recs = append(recs, r)
			}
		}
	}
	first := &Call[R]{Began: s.clock.now, seq: s.clock.nextSeq()}
	if len(calls) > 0 {
		first = calls[0]
	}
	for _, c := range calls {
		s.undo(c)
	}
	res.Undo = true
	s.applyMarks(recs, res, first)
}
