package scheduler

// writeAhead is the transaction after the one that is being committed (rule 9).
type writeAhead[R comparable] struct {
	isFlushed bool       // the commit in progress has written its output
	isOpen    bool       // the next transaction has begun
	calls     []*Call[R] // the calls that it has; none if they were undone
}

func (w *writeAhead[R]) setFlushed(isFlushed bool) { w.isFlushed = isFlushed }

func (w *writeAhead[R]) begin(calls []*Call[R]) {
	w.isOpen = true
	w.calls = calls
}

// takeCalls removes and returns the calls. The transaction stays open.
func (w *writeAhead[R]) takeCalls() []*Call[R] {
	calls := w.calls
	w.calls = nil
	return calls
}

// end forgets the transaction, and returns its calls.
func (w *writeAhead[R]) end() []*Call[R] {
	w.isOpen = false
	return w.takeCalls()
}

// mayWriteAhead reports whether the next transaction may begin beside the commit in progress.
func (s *Scheduler[R]) mayWriteAhead() bool {
	if !s.writeAhead.isFlushed || s.writeAhead.isOpen {
		return false
	}
	// Retries and participants need transactions of their own.
	needsOwnTxn := s.calls.hasJoined || s.destination.commit.tag() != nil || len(s.probes.trials) > 0 || s.outputRoom.alone != nil
	// A drain should open no further transaction.
	isDraining := s.shutdown.isActive || s.rebalance.isSuspended || s.rebalance.isWaiting()
	// Which records fit past gaps is known only after the commit in progress.
	commitsPastGaps := s.cfg.FitsGaps != nil
	return !needsOwnTxn && !isDraining && !commitsPastGaps
}

// startWriteAhead overlaps the next commit with the one in progress, if it is due already.
func (s *Scheduler[R]) startWriteAhead() {
	if !s.mayWriteAhead() || s.pending.records == 0 || !s.isCommitDue() {
		return
	}
	calls, all := s.committableNext()
	if len(calls) == 0 {
		return
	}
	for _, c := range calls {
		c.state = callAhead
		for _, r := range c.records {
			r.state = committing
		}
	}
	s.writeAhead.begin(calls)
	s.pending.removeAll()
	s.spacing.take(calls, s.clock.now, s.cfg.TableSpacing)
	if all {
		s.pending.unschedule()
		s.spacing.endWaiver()
	}
	s.emit(WriteAhead[R]{Calls: calls, Offsets: s.offsetsAhead(calls)})
}

// committableNext returns the calls without a tag that can follow the commit in progress. all is false if a call with a
// tag is left, and needs a commit of its own.
func (s *Scheduler[R]) committableNext() (calls []*Call[R], all bool) {
	if s.cfg.Ordering != ByKey {
		if s.pending.hasTaggedCall() {
			return nil, false
		}
		return s.pending.calls, true
	}
	all = true
	for _, p := range s.partitions {
		r := p.head
		if last := p.lastCommitting; last != nil {
			r = last.next
		}
		for ; r != nil && r.state == processed; r = r.next {
			if r.call.hasTag() {
				all = false
				break
			}
			calls = append(calls, r.call)
		}
	}
	return calls, all
}

// endAhead commits the transaction that was written ahead, or aborts it if its calls were undone.
func (s *Scheduler[R]) endAhead() {
	calls := s.writeAhead.end()
	if len(calls) == 0 {
		s.begin(opAbort, Abort{})
		return
	}
	s.commitCalls(calls)
}

// undoAhead undoes all calls that were written ahead, since they share a transaction.
func (s *Scheduler[R]) undoAhead() {
	for _, c := range s.writeAhead.takeCalls() {
		s.undo(c)
	}
}
