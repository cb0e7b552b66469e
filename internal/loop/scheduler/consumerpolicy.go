package scheduler

import (
	"slices"
	"time"
)

// consumerPolicy is the policy of a consumer group. Its records pass through three stages: [admission] decides which
// partitions are fetched, [arrivals] keeps what has come, and [quota] decides what enters the buffer.
type consumerPolicy[R comparable] struct{ s *Scheduler[R] }

// freeBytes counts at most three quarters of MaxBytes for the blocked partitions, so that the others always have space.
func (cp consumerPolicy[R]) freeBytes() int64 {
	s := cp.s
	blockedExcess := max(0, s.quota.blockedBytes-s.cfg.MaxBytes/4*3)
	return s.cfg.MaxBytes - s.buffer.bytes + blockedExcess
}

// needsRecords reports whether the buffer takes more records. It stays one call ahead, unless the member is rationing.
func (cp consumerPolicy[R]) needsRecords() bool {
	s := cp.s
	if !s.mayFetch() {
		return false
	}
	return s.quota.isRationing() || !s.hasFresh(max(s.cfg.MaxRecords, s.cfg.Concurrency))
}

func (cp consumerPolicy[R]) recordsToFetch() int {
	if !cp.needsRecords() || cp.s.quota.anyExpectsRoomSoon() || cp.s.pausesFetching() {
		return 0
	}
	return cp.s.cfg.MaxRecords
}

func (cp consumerPolicy[R]) planFetch(records int) Fetch {
	s := cp.s
	if !s.quota.isRationing() {
		return Fetch{Records: records, Bytes: cp.freeBytes(), AllowsLargeResponses: s.congestion.outrunsResponses}
	}
	listsEnds := s.admission.takeNeedForEnds()
	// A poll should not span several partitions' megabytes.
	return Fetch{Records: records, Bytes: max(1, s.cfg.MaxBytes/256), ListsEnds: listsEnds, Parts: s.admission.partLimit()}
}

func (cp consumerPolicy[R]) mustCancelFetch(int) bool { return cp.s.wantsNoRecords() }

func (cp consumerPolicy[R]) placeFetched(e Fetched[R]) {
	s := cp.s
	if e.Turnover {
		s.congestion.noteTurnover()
	}
	s.admission.noteFetch(e)
	for _, end := range e.Ends {
		if p := s.byID[end.Partition]; p != nil {
			s.admission.noteLogEnd(p, end.Position.Offset)
		}
	}
	for _, b := range e.Batches {
		p := s.byID[b.Partition]
		isOutdated := p == nil || p.admission.rewinds != b.Rewinds
		if isOutdated {
			continue
		}
		s.admission.noteBatch(p, b)
		if s.detachesEarly() {
			detachFetched(&s.cfg, b.Records)
		}
		if p.exceedsQuota() || s.quota.isRationing() {
			s.admission.measure(p, b)
			s.arrivals.add(p, b)
		} else {
			cp.take(p, b)
		}
	}
	s.fetchPause.noteFetch(s.isCaughtUp(e), e.RoundTrip, s.clock.now)
}

// take moves a batch into the buffer.
func (cp consumerPolicy[R]) take(p *partition[R], b Batch[R]) {
	s := cp.s
	s.noteTruncation(p, b)
	p.next = b.Next
	if p.committed.Offset < 0 { // the group has no offset yet: see Assigned
		s.pending.setCommitAt(s.clock.now)
	}
	s.takeBatch(p, b)
	s.scheduleMarkers(p)
	s.quota.watch(p)
}

// feed moves arrivals into the buffer, a batch of each partition in turn.
func (cp consumerPolicy[R]) feed() {
	s := cp.s
	for s.arrivals.hasAny() && cp.needsRecords() {
		hasMoved := false
		s.arrivals.visit(func(p *partition[R]) {
			if p.quota.isReached || cp.freeBytes() <= 0 {
				return
			}
			batch := s.arrivals.take(p, min(cp.freeBytes(), s.quota.base()))
			cp.take(p, batch)
			hasMoved = true
		})
		if !hasMoved {
			return
		}
		s.applyQuotas()
	}
}

func (cp consumerPolicy[R]) supplyCalls() {
	s := cp.s
	s.applyQuotas()
	cp.feed()
	s.admission.choosePartitions(s.partitions)
}

// resupplyCalls feeds again, because the calls may have used up the records that kept feed from taking more.
func (cp consumerPolicy[R]) resupplyCalls() {
	s := cp.s
	for s.arrivals.hasAny() {
		before := s.arrivals.bytes
		cp.feed()
		if s.arrivals.bytes != before {
			s.startCalls()
			s.admission.choosePartitions(s.partitions)
		}
		if s.arrivals.bytes == before {
			return
		}
	}
}

func (cp consumerPolicy[R]) redivideBuffer() {
	s := cp.s
	s.admission.forgetDroppedBytes(s.fetch.age(s.clock.now))
	s.quota.watchCongested(s.partitions)
}

func (cp consumerPolicy[R]) limitFailingPartition(p *partition[R]) { cp.s.quota.watch(p) }

func (consumerPolicy[R]) keepsEmptyPartitions() bool { return true }

// maxOverlap is how old a commit may be when a serial call starts. One that takes longer is in trouble,
// and would probably undo the call.
const maxOverlap = 500 * time.Millisecond

// mayStartCall lets a serial call get one transaction ahead, unless a participant expects one transaction at a time.
func (cp consumerPolicy[R]) mayStartCall() bool {
	s := cp.s
	if !s.cfg.isSerial() || s.destination.operation == opNone {
		return true
	}
	isPlainCommit := s.destination.operation == opCommit && s.destination.commit.tag() == nil && !s.calls.hasJoined
	isRecent := s.clock.now.Sub(s.destination.startedAt) < maxOverlap
	return isPlainCommit && isRecent && !s.writeAhead.isOpen
}

func (cp consumerPolicy[R]) endsCallBefore(first, next *partition[R], work time.Duration) (ends, isShort bool) {
	isShort = cp.s.turns.leavesOutBacklog(first, next, work, cp.s.clock.now)
	return isShort, isShort
}

func (consumerPolicy[R]) resizeFetches(*Call[R], Result[R]) {}

// expelStuckCalls lets a rebalance continue without the stuck calls. A member that can then run or commit nothing leaves,
// so that another can take its partitions.
func (cp consumerPolicy[R]) expelStuckCalls() {
	s := cp.s
	expelled := 0
	for _, c := range s.calls.running {
		if !c.overdue {
			break
		}
		if !c.expelled && s.isStuck(c) && c.sawRebalance {
			c.expelled = true
		}
		if c.expelled {
			expelled++
		}
	}
	cannotCall := expelled == s.cfg.Concurrency
	cannotCommit := s.outputRoom.alone != nil && s.outputRoom.alone.expelled && s.outputRoom.alone.isWritingTxn()
	if (cannotCall || cannotCommit) && !s.rebalance.hasLeftGroup {
		s.rebalance.noteLeftGroup()
		s.dropAll(slices.Clone(s.partitions))
		s.emit(LeaveGroup{})
	}
}

func (cp consumerPolicy[R]) chooseProbe(failing *Record[R]) *Record[R] {
	return cp.s.probeBehind(failing, !cp.s.cfg.KeepsOrder)
}

func (consumerPolicy[R]) needsReserve() bool { return false }

func (cp consumerPolicy[R]) mayGetRecordAgain(id PartitionID, _ time.Time) bool {
	return cp.s.byID[id] != nil
}

func (cp consumerPolicy[R]) scheduleTransactions() {
	s := cp.s
	if s.destination.operation != opNone {
		s.startWriteAhead()
	} else {
		s.scheduleRefresh()
	}
}

func (cp consumerPolicy[R]) buildCommit(calls []*Call[R]) Commit[R] {
	c := Commit[R]{Calls: calls}
	for _, call := range calls {
		for _, r := range call.records {
			r.partition.lastInTxn = r
		}
	}
	if len(calls) > 0 || !cp.s.shutdown.hasFailedTxn {
		c.Offsets, c.Refresh = cp.s.takeOffsets()
	}
	return c
}

func (cp consumerPolicy[R]) undoFailedCommit(commit Commit[R], outcome Outcome, res Result[R]) {
	s := cp.s
	s.fail(commit.Calls, &res)
	s.undoAllIfEnding(&res)
	if outcome != Unknown {
		return
	}
	s.dropAll(slices.Clone(s.partitions)) // rule 6
	if !s.shutdown.isActive && !s.rebalance.hasLeftGroup {
		s.emit(LeaveGroup{})
		s.emit(JoinGroup{})
	}
}

func (consumerPolicy[R]) refreshesOffsetsAtStop() bool { return true }

func (consumerPolicy[R]) releaseBeforeExit() bool { return true }
