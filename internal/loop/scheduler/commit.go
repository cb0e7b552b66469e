package scheduler

import "slices"

// tag returns the tag that the commit's calls share.
func (c *Commit[R]) tag() *retry[R] {
	if len(c.Calls) == 0 {
		return nil
	}
	return c.Calls[0].tag
}

// records returns how many records the commit's calls have.
func (c *Commit[R]) records() (n int) {
	for _, call := range c.Calls {
		n += len(call.records)
	}
	return n
}

// startOperation gives the destination its next job. haveCallsStarted is beforeCalls or afterCalls.
func (s *Scheduler[R]) startOperation(haveCallsStarted bool) {
	s.policy.scheduleTransactions()
	if s.destination.operation != opNone {
		return
	}
	isAloneCallReady := s.outputRoom.alone != nil && s.outputRoom.alone.written && s.outputRoom.alone.state == callProcessed
	isTxnUnused := s.destination.hasOpenTxn && len(s.pending.calls) == 0 && len(s.probes.trials) == 0 && s.calls.joining == nil
	switch {
	case s.writeAhead.isOpen:
		s.endAhead()
	case len(s.releases.waiting) > 0:
		s.startRelease()
	case s.isTxnJoined(): // nothing starts until that call returns (rule 7)
	case isAloneCallReady:
		s.commitAlone()
	case s.destination.mustAbort || isTxnUnused:
		s.begin(opAbort, Abort{})
	case len(s.probes.trials) > 0:
		trial := s.probes.takeTrial()
		s.startCommit(Commit[R]{Calls: []*Call[R]{trial}, Trial: true})
	case s.calls.joining != nil && s.canShareTransaction(s.calls.joining):
		s.startWrite()
	case s.mayCommit() && s.wantsCommit(haveCallsStarted):
		s.commitProcessed()
	}
}

// isTxnJoined reports whether a running call is using the open transaction.
func (s *Scheduler[R]) isTxnJoined() bool {
	hasSerialCallJoined := s.cfg.isSerial() && len(s.calls.running) > 0 && s.calls.running[0].written
	hasAloneCallJoined := s.outputRoom.alone != nil && s.outputRoom.alone.isWritingTxn()
	return hasSerialCallJoined || hasAloneCallJoined
}

// mayCommit is false while a rebalance has frozen the member, and during the destination's backoff, which a shutdown ignores.
func (s *Scheduler[R]) mayCommit() bool {
	if s.rebalance.isFrozen {
		return false
	}
	return s.shutdown.isActive || s.clock.dueOrWake(s.destination.backoff.until)
}

// wantsCommit reports whether a commit is due, or a call waits for a transaction of its own, or the member is idle.
func (s *Scheduler[R]) wantsCommit(haveCallsStarted bool) bool {
	if s.calls.joining != nil || s.isCommitDue() {
		return true
	}
	return haveCallsStarted && s.isIdle() && s.spacingAllowsCommit()
}

// canShareTransaction reports whether c may join the transaction before the pending calls are committed.
func (s *Scheduler[R]) canShareTransaction(c *Call[R]) bool {
	if len(s.pending.calls) == 0 || c.Alone { // startWrite leaves the pending calls out of an Alone call's transaction
		return true
	}
	isOrdinary := !c.Probe && !c.hasTag()
	return isOrdinary && !s.pending.hasTaggedCall()
}

// startWrite lets the joining call into the transaction, after the output of the pending calls.
func (s *Scheduler[R]) startWrite() {
	w := Write[R]{Call: s.calls.grantJoin(s.cfg.isSerial())}
	for _, c := range s.pending.calls {
		// A call that has joined holds what it produced afterward. If that waited for the commit, the
		// output of this call would overtake it.
		mayHoldOutput := !c.written || c.output > 0
		if mayHoldOutput && !w.Call.Alone {
			c.written = true
			w.Earlier = append(w.Earlier, c)
		}
	}
	w.Call.written = true
	s.destination.openTxn()
	s.begin(opWrite, w)
}

func (s *Scheduler[R]) startCommit(c Commit[R]) {
	for _, call := range c.Calls {
		call.state = callCommitting
	}
	s.spacing.take(c.Calls, s.clock.now, s.cfg.TableSpacing)
	s.destination.setCommit(c)
	s.begin(opCommit, c)
}

// commitProcessed commits whatever can be committed.
func (s *Scheduler[R]) commitProcessed() {
	s.pending.unschedule()
	s.spacing.endWaiver()
	var calls []*Call[R]
	switch {
	case s.cfg.FitsGaps != nil:
		calls = s.takePastGaps()
	case s.cfg.Ordering == ByKey:
		calls = s.takePrefixes()
	default:
		calls = s.takePending()
	}
	s.pending.recount()
	s.commitCalls(calls)
}

// commitCalls starts the commit of some calls, unless it would have neither calls nor offsets.
func (s *Scheduler[R]) commitCalls(calls []*Call[R]) {
	for _, call := range calls {
		for _, r := range call.records {
			r.state = committing
		}
	}
	c := s.policy.buildCommit(calls)
	if len(c.Calls) > 0 || len(c.Offsets) > 0 {
		s.startCommit(c)
	}
}

// takePending returns the calls of the next transaction. If one is open, they include all that wrote
// to it. Otherwise calls with a tag go first.
func (s *Scheduler[R]) takePending() []*Call[R] {
	i := slices.IndexFunc(s.pending.calls, func(c *Call[R]) bool { return c.written && !s.cfg.AtLeastOnce })
	if i < 0 {
		i = slices.IndexFunc(s.pending.calls, (*Call[R]).hasTag)
	}
	var tag *retry[R]
	if i >= 0 {
		tag = s.pending.calls[i].tag
	}
	calls := s.pending.take(tag)
	if len(s.pending.calls) > 0 {
		s.commitNow()
	}
	return calls
}

// takePrefixes returns the calls of the processed records at the start of each partition (rule 2). If a partition starts
// with a call that has a tag, it returns only calls with that tag.
func (s *Scheduler[R]) takePrefixes() (calls []*Call[R]) {
	var tag *retry[R]
	for _, p := range s.partitions {
		if tag == nil && p.startsWithProcessed() {
			tag = p.head.call.tag
		}
	}
	for _, p := range s.partitions {
		for r := p.head; r != nil && r.state == processed; r = r.next {
			if r.call.tag != tag {
				s.commitNow()
				break
			}
			calls = append(calls, r.call)
		}
	}
	return calls
}

func (p *partition[R]) startsWithProcessed() bool { return p.head != nil && p.head.state == processed }
