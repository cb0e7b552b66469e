package scheduler

import (
	"slices"
	"time"
)

// consumerPolicy is the policy of a consumer group. Its records pass through three stages: [admission] decides which
// partitions are fetched, [arrivals] keeps what has come, and [quota] decides what enters the buffer.
type consumerPolicy[R comparable] struct{ s *Scheduler[R] }

func (cp consumerPolicy[R]) room() int64 {
	s := cp.s
	return s.cfg.MaxBytes - s.bytes + max(0, s.quota.blockedBytes-s.cfg.MaxBytes/4*3)
}

// fetchLimit stays one call ahead, unless the member is rationing.
func (cp consumerPolicy[R]) fetchLimit() int {
	s := cp.s
	if !s.mayFetch() {
		return 0
	}
	if s.hasFresh(max(s.cfg.MaxRecords, s.cfg.Concurrency)) && !s.quota.isRationing() {
		return 0
	}
	return s.cfg.MaxRecords
}

func (cp consumerPolicy[R]) planFetch(records int) Fetch {
	s := cp.s
	if !s.quota.isRationing() {
		return Fetch{Records: records, Bytes: cp.room()}
	}
	// A poll should not span several partitions' megabytes.
	return Fetch{Records: records, Bytes: max(1, s.cfg.MaxBytes/256), ListsEnds: s.admission.mustListEnds()}
}

func (cp consumerPolicy[R]) cancelsFetch(int) bool { return cp.s.wantsNoRecords() }

func (cp consumerPolicy[R]) receive(e Fetched[R]) {
	s := cp.s
	if e.Turnover || !e.More {
		s.staleChecks = 0
	}
	s.admission.noteFetch(e)
	for _, end := range e.Ends {
		if p := s.byID[end.Partition]; p != nil {
			p.end = max(p.end, end.Position.Offset)
		}
	}
	for _, b := range e.Batches {
		p := s.byID[b.Partition]
		if p == nil || p.rewinds != b.Rewinds {
			continue
		}
		s.admission.noteBatch(p, b)
		if len(p.arrivals) == 0 && !p.isAtQuota && !s.quota.isRationing() {
			cp.take(p, b)
			continue
		}
		s.admission.measure(p, b)
		s.arrivals.add(p, b)
	}
}

// take moves a batch into the buffer.
func (cp consumerPolicy[R]) take(p *partition[R], b Batch[R]) {
	s := cp.s
	s.noteTruncation(p, b)
	if p.next = b.Next; p.committed.Offset < 0 {
		s.commitAt = s.now
	}
	s.takeBatch(p, b)
	s.scheduleMarkers(p)
	s.quota.watch(p)
}

// feed moves arrivals into the buffer, a batch of each partition in turn.
func (cp consumerPolicy[R]) feed() {
	s := cp.s
	for s.arrivals.hasAny() && cp.fetchLimit() > 0 {
		hasMoved := false
		s.arrivals.visit(func(p *partition[R]) {
			if !p.isAtQuota && cp.room() > 0 {
				hasMoved = true
				cp.take(p, s.arrivals.take(p, min(cp.room(), s.quota.equalShare())))
			}
		})
		if !hasMoved {
			return
		}
		s.quota.apply()
	}
}

func (cp consumerPolicy[R]) beforeCalls() {
	cp.s.quota.apply()
	cp.feed()
	cp.s.admission.setGates()
}

// afterCalls feeds again, because the calls may have used up the records that kept feed from taking more.
func (cp consumerPolicy[R]) afterCalls() {
	s := cp.s
	for before := int64(-1); s.arrivals.hasAny() && s.arrivals.bytes != before; {
		before = s.arrivals.bytes
		if cp.feed(); s.arrivals.bytes != before {
			s.startCalls()
			s.admission.setGates()
		}
	}
}

func (cp consumerPolicy[R]) congestionChecked() {
	cp.s.admission.review()
	cp.s.quota.review()
}

func (cp consumerPolicy[R]) recordFailed(p *partition[R]) { cp.s.quota.watch(p) }

func (consumerPolicy[R]) emptied(*partition[R]) {}

// maxOverlap is how old a commit may be when a serial call starts. One that takes longer is in trouble,
// and would probably undo the call.
const maxOverlap = 500 * time.Millisecond

// mayStartCall lets a serial call get one transaction ahead, unless a participant expects one transaction at a time.
func (cp consumerPolicy[R]) mayStartCall() bool {
	s := cp.s
	if !s.cfg.isSerial() || s.operation == opNone {
		return true
	}
	isPlainCommit := s.operation == opCommit && s.commit.tag() == nil && !s.hasJoined
	return isPlainCommit && !s.isAhead && s.now.Sub(s.operationSince) < maxOverlap
}

func (cp consumerPolicy[R]) endsCall(first, next *partition[R], work time.Duration) (ends, isShort bool) {
	isShort = cp.s.turns.leavesOutBacklog(first, next, work, cp.s.now)
	return isShort, isShort
}

func (consumerPolicy[R]) measureCall(*Call[R], Result[R]) {}

// expelStuckCalls lets a rebalance continue without them. A member that can then run or commit nothing leaves, so that
// another can take its partitions.
func (cp consumerPolicy[R]) expelStuckCalls() {
	s, expelled := cp.s, 0
	for _, c := range s.running {
		if !c.overdue {
			break
		}
		if c.expelled = c.expelled || s.isStuck(c) && c.sawRebalance; c.expelled {
			expelled++
		}
	}
	holdsTransaction := s.alone != nil && s.alone.expelled && s.alone.written && s.alone.state < callReturned
	if (expelled == s.cfg.Concurrency || holdsTransaction) && !s.hasLeft {
		s.hasLeft = true
		s.dropAll(slices.Clone(s.partitions))
		s.emit(LeaveGroup{})
	}
}

func (cp consumerPolicy[R]) chooseProbe(failing *Record[R]) *Record[R] {
	return cp.s.probeBehind(failing)
}

func (consumerPolicy[R]) needsReserve() bool { return false }

func (cp consumerPolicy[R]) mayGetAgain(id PartitionID, _ time.Time) bool {
	return cp.s.byID[id] != nil
}

func (cp consumerPolicy[R]) prepareOperation() {
	if s := cp.s; s.operation != opNone {
		s.startWriteAhead()
	} else {
		s.scheduleRefresh()
	}
}

func (cp consumerPolicy[R]) commitOf(calls []*Call[R]) Commit[R] {
	c := Commit[R]{Calls: calls}
	for _, call := range calls {
		for _, r := range call.records {
			r.partition.lastInTxn = r
		}
	}
	if len(calls) > 0 || !cp.s.failedWhileStopping {
		c.Offsets, c.Refresh = cp.s.offsets()
	}
	return c
}

func (cp consumerPolicy[R]) commitFailed(commit Commit[R], outcome Outcome, res Result[R]) {
	s := cp.s
	s.fail(commit.Calls, &res)
	s.undoAllIfEnding(&res)
	if outcome != Unknown {
		return
	}
	s.dropAll(slices.Clone(s.partitions)) // rule 6
	if !s.stopping && !s.hasLeft {
		s.emit(LeaveGroup{})
		s.emit(JoinGroup{})
	}
}

func (cp consumerPolicy[R]) beginStop() { cp.s.refreshing = true }

func (consumerPolicy[R]) releaseAll() bool { return true }
