package scheduler

import (
	"slices"
	"time"
)

// sharePolicy is the policy of a share group. It locks only what the member can run soon: see fetchsize.go, [skips] and
// [deliveries].
type sharePolicy[R comparable] struct{ s *Scheduler[R] }

func (sp sharePolicy[R]) freeBytes() int64 {
	s := sp.s
	isFullWithOneRecord := s.queued < minBuffered && s.buffer.bytes >= s.cfg.MaxBytes
	isIdle := len(s.calls.running) == 0 && !s.pending.isScheduled() && s.destination.operation == opNone
	if isFullWithOneRecord && isIdle {
		return 1 // a failing record needs another to be compared with
	}
	return s.cfg.MaxBytes - s.buffer.bytes
}

// recordsToFetch also chooses the partitions that the fetch skips.
func (sp sharePolicy[R]) recordsToFetch() int {
	s := sp.s
	s.chooseSkips()
	if !s.mayFetch() {
		return 0
	}
	hasRecordNearLimit := s.hasSolo() || len(s.deliveries.kept) > 0
	hasWork := s.hasFresh(s.cfg.Concurrency) && !s.batch.isWaiting
	switch {
	case hasRecordNearLimit || hasWork || s.surplus.stopsFetches() || !s.mayLockMore():
		return 0
	case !s.cfg.isSerial():
		return s.cfg.MaxRecords
	case !s.canStartCall() && !s.runsSkipped():
		return 0
	}
	return s.batch.awaited(s.callLimit())
}

func (sp sharePolicy[R]) planFetch(records int) Fetch {
	s := sp.s
	return s.limitLocks(Fetch{Records: records, Bytes: sp.freeBytes(), Skip: slices.Clone(s.skips.partitions)})
}

// mustCancelFetch keeps records from being locked while they cannot be processed.
func (sp sharePolicy[R]) mustCancelFetch(records int) bool {
	s := sp.s
	haveSkipsChanged := !slices.Equal(s.skips.partitions, s.fetch.skipped)
	cannotCall := records == 0 && s.cfg.isSerial() || s.surplus.stopsFetches()
	return haveSkipsChanged || cannotCall || s.wantsNoRecords()
}

func (sp sharePolicy[R]) placeFetched(e Fetched[R]) {
	s := sp.s
	s.congestion.noteTurnover()
	for _, b := range e.Batches {
		p := s.byID[b.Partition]
		if p == nil && len(b.Records) > 0 {
			p = s.addPartition(b.Partition, Position{})
		}
		if p != nil {
			s.takeBatch(p, b)
		}
	}
	s.deliveries.noteBatches(e.Batches, s.cfg.KeepsNearLimit)
	if len(e.Batches) > 0 {
		s.spares.invalidate()
		s.extraFetch.end()
		s.noteLocked()
	}
}

func (sp sharePolicy[R]) supplyCalls() {
	s := sp.s
	s.regulateSolo()
	s.cancelUnneededExtraFetch()
	s.regulateSpares()
	s.releaseIfPaused()
}

func (sp sharePolicy[R]) resupplyCalls() { sp.s.watchSurplus() }

// A share group has no quotas.

func (sharePolicy[R]) redivideBuffer()                     {}
func (sharePolicy[R]) limitFailingPartition(*partition[R]) {}

func (sharePolicy[R]) keepsEmptyPartitions() bool { return false }

// mayStartCall never lets a serial call get a transaction ahead, since nothing has been fetched for it.
func (sp sharePolicy[R]) mayStartCall() bool {
	s := sp.s
	if s.cfg.isSerial() {
		return s.destination.operation == opNone
	}
	return s.buffer.output-s.reserve.output() <= s.cfg.MaxBytes/2
}

// endsCallBefore keeps a failing partition's records from failing those of another. A few seconds of work are no backlog, so
// no call is short.
func (sp sharePolicy[R]) endsCallBefore(first, next *partition[R], _ time.Duration) (ends, isShort bool) {
	return sp.s.keepsFailing(first) != sp.s.keepsFailing(next), false
}

func (sp sharePolicy[R]) resizeFetches(c *Call[R], res Result[R]) { sp.s.resizeFetches(c, &res) }

// expelStuckCalls stops renewing the locks of the stuck calls' records.
func (sp sharePolicy[R]) expelStuckCalls() {
	s := sp.s
	for _, c := range s.calls.running {
		if !c.overdue {
			break
		}
		if c.expelled || !s.isStuck(c) {
			continue
		}
		c.expelled = true
		if len(c.records) > 0 {
			s.emit(Surrender[R]{Records: c.Records})
		}
	}
}

func (sp sharePolicy[R]) chooseProbe(failing *Record[R]) *Record[R] {
	return sp.s.reserveOrPeek(failing)
}

func (sp sharePolicy[R]) needsReserve() bool {
	return sp.s.needsEvidence() && !sp.s.cfg.CannotUndoCalls
}

// needsEvidence reports whether a share group must keep a record that can show whether others succeed.
func (s *Scheduler[R]) needsEvidence() bool {
	isSearching := s.retries.searched > 0 && s.cfg.Retry == Search
	return isSearching && !s.pause.isActive && !s.shutdown.isActive
}

// maxRedeliveryTime is how long a released record may take to return. The member never learns that another has
// finished it.
const maxRedeliveryTime = 5 * time.Minute

func (sp sharePolicy[R]) mayGetRecordAgain(_ PartitionID, seenAt time.Time) bool {
	return sp.s.clock.now.Sub(seenAt) <= maxRedeliveryTime
}

func (sharePolicy[R]) scheduleTransactions() {}

func (sharePolicy[R]) buildCommit(calls []*Call[R]) Commit[R] { return Commit[R]{Calls: calls} }

func (sp sharePolicy[R]) undoFailedCommit(commit Commit[R], _ Outcome, res Result[R]) {
	s := sp.s
	s.batch.noteFailedCommit(res.Mark.Verdict)
	s.deliveries.stopKeeping(commit.Calls, &res)
	s.fail(commit.Calls, &res)
	s.undoAllIfEnding(&res)
}

func (sharePolicy[R]) refreshesOffsetsAtStop() bool { return false }

// releaseBeforeExit gives the group all records back, including those that the source has fetched and not yet returned.
func (sp sharePolicy[R]) releaseBeforeExit() bool {
	s := sp.s
	switch {
	case s.fetch.isRunning:
		return false
	case !s.shutdown.hasDrainedSource:
		s.shutdown.noteSourceDrained()
		s.startDrainFetch()
		return false
	case s.queued == 0:
		return true
	}
	s.checkLocks(func(R) Lock { return Expiring })
	s.startOperation(afterCalls)
	return false
}
