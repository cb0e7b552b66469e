package scheduler

// rebalance tracks a consumer group's rebalances, from [Revoking] to [AllowRebalance] and [Rejoined].
type rebalance[R comparable] struct {
	revocations  []revocation[R] // those that wait for their drain, oldest first
	isSuspended  bool            // a revocation had Suspend, and the member has not rejoined yet
	isFrozen     bool            // the member is suspended and drained, so nothing may run or be committed
	hasLeftGroup bool            // the member has left because of stuck calls, and joins again when a call returns
}

// revocation is a [Revoking] that has not been allowed yet.
type revocation[R comparable] struct {
	partitions []*partition[R]
	suspend    bool   // the work on all other partitions must finish too, and none starts until Rejoined
	allow      func() // passed back in AllowRebalance
}

// isWaiting reports whether a rebalance waits for a drain.
func (rb *rebalance[R]) isWaiting() bool { return len(rb.revocations) > 0 }

func (rb *rebalance[R]) add(rev revocation[R]) {
	rb.revocations = append(rb.revocations, rev)
	if rev.suspend {
		rb.isSuspended = true
	}
	for _, p := range rev.partitions {
		p.revoking = true
	}
}

// takeDrained removes and returns the oldest revocation, whose drain is over.
func (rb *rebalance[R]) takeDrained() revocation[R] {
	rev := rb.revocations[0]
	rb.revocations = rb.revocations[1:]
	if rev.suspend && rb.isSuspended {
		rb.isFrozen = true
	}
	return rev
}

func (rb *rebalance[R]) endSuspension() {
	rb.isSuspended = false
	rb.isFrozen = false
}

func (rb *rebalance[R]) noteLeftGroup() { rb.hasLeftGroup = true }

func (rb *rebalance[R]) noteJoinedGroup() { rb.hasLeftGroup = false }

// revoke begins the drain for a rebalance, or allows the rebalance immediately if there is nothing to drain.
func (s *Scheduler[R]) revoke(e Revoking) {
	// A consumer group expels a stuck call only if the call has overlapped a rebalance: see expelStuckCalls.
	for _, c := range s.calls.running {
		c.sawRebalance = true
	}
	rev := revocation[R]{partitions: s.known(e.Partitions), suspend: e.Suspend, allow: e.Allow}
	// An unknown outcome drops all partitions before the transaction that was written ahead is aborted.
	// A member that is stopping does not leave then, so it still owns them (rule 8).
	mayOwnDropped := s.shutdown.isActive && len(e.Partitions) > 0
	needsDrain := len(rev.partitions) > 0 || rev.suspend || mayOwnDropped
	if !needsDrain {
		s.emit(AllowRebalance{Allow: e.Allow})
		return
	}
	s.startDrain(s.partitionsToDrain(rev), drainTime)
	s.rebalance.add(rev)
}

func (s *Scheduler[R]) partitionsToDrain(rev revocation[R]) []*partition[R] {
	if rev.suspend {
		return s.partitions
	}
	return rev.partitions
}

// allowRebalances drops the partitions of the revocations that are drained, in order, and lets their rebalances continue.
func (s *Scheduler[R]) allowRebalances() {
	for s.rebalance.isWaiting() && s.isDrained(s.partitionsToDrain(s.rebalance.revocations[0])) {
		rev := s.rebalance.takeDrained()
		s.reportStranded(rev.partitions)
		s.dropAll(rev.partitions)
		s.emit(AllowRebalance{Allow: rev.allow})
	}
}
