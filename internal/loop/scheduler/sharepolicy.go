package scheduler

import (
	"slices"
	"time"
)

// sharePolicy is the policy of a share group. It locks only what the member can run soon: see [fetchSize], [skips] and
// [deliveries].
type sharePolicy[R comparable] struct{ s *Scheduler[R] }

func (sp sharePolicy[R]) room() int64 {
	s := sp.s
	isIdle := len(s.running) == 0 && s.commitAt.IsZero() && s.operation == opNone
	if s.queued < minBuffered && s.bytes >= s.cfg.MaxBytes && isIdle {
		return 1 // a failing record needs another to be compared with
	}
	return s.cfg.MaxBytes - s.bytes
}

func (sp sharePolicy[R]) fetchLimit() int {
	s := sp.s
	if s.chooseSkips(); !s.mayFetch() {
		return 0
	}
	hasRecordNearLimit := s.hasSolo() || len(s.deliveries.kept) > 0
	hasWork := s.hasFresh(s.cfg.Concurrency) && !s.batch.isWaiting
	switch {
	case hasRecordNearLimit || hasWork || !s.mayLockMore():
		return 0
	case !s.cfg.isSerial():
		return s.cfg.MaxRecords
	case !s.canStartCall() && !s.runsSkipped():
		return 0
	}
	return s.batch.awaited(s.callLimit())
}

func (sp sharePolicy[R]) planFetch(records int) Fetch {
	return sp.s.limitLocks(Fetch{Records: records, Bytes: sp.room(), Skip: slices.Clone(sp.s.skipped)})
}

// cancelsFetch keeps records from being locked while they cannot be processed.
func (sp sharePolicy[R]) cancelsFetch(limit int) bool {
	s := sp.s
	isOutdated, cannotCall := !slices.Equal(s.skipped, s.fetchSkips), limit == 0 && s.cfg.isSerial()
	return isOutdated || cannotCall || s.wantsNoRecords()
}

func (sp sharePolicy[R]) receive(e Fetched[R]) {
	s := sp.s
	s.staleChecks = 0
	for _, b := range e.Batches {
		p := s.byID[b.Partition]
		if p == nil && len(b.Records) > 0 {
			p = s.addPartition(b.Partition, Position{})
		}
		if p != nil {
			s.takeBatch(p, b)
		}
	}
	s.noteDeliveries(e.Batches)
	if len(e.Batches) > 0 {
		s.spares.mustChoose, s.extraFetch.from = true, nil
	}
}

func (sp sharePolicy[R]) beforeCalls() {
	sp.s.regulateSolo()
	sp.s.cancelUnneededExtraFetch()
	sp.s.regulateSpares()
	sp.s.releaseIfPaused()
}

func (sharePolicy[R]) afterCalls()                {}
func (sharePolicy[R]) congestionChecked()         {}
func (sharePolicy[R]) recordFailed(*partition[R]) {}

func (sp sharePolicy[R]) emptied(p *partition[R]) { sp.s.forget(p) }

// mayStartCall never lets a serial call get a transaction ahead, since nothing has been fetched for it.
func (sp sharePolicy[R]) mayStartCall() bool {
	s := sp.s
	if s.cfg.isSerial() {
		return s.operation == opNone
	}
	return s.output-s.reservedOutput() <= s.cfg.MaxBytes/2
}

// endsCall keeps a failing partition's records from failing those of another. A few seconds of work are no backlog, so
// no call is short.
func (sp sharePolicy[R]) endsCall(first, next *partition[R], _ time.Duration) (ends, isShort bool) {
	return sp.s.keepsFailing(first) != sp.s.keepsFailing(next), false
}

func (sp sharePolicy[R]) measureCall(c *Call[R], res Result[R]) { sp.s.sizeFetches(c, &res) }

// expelStuckCalls stops renewing their locks.
func (sp sharePolicy[R]) expelStuckCalls() {
	s := sp.s
	for _, c := range s.running {
		if !c.overdue {
			break
		}
		if c.expelled || !s.isStuck(c) {
			continue
		}
		if c.expelled = true; len(c.records) > 0 {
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
	isSearching := s.searched > 0 && s.cfg.Retry == Search
	return isSearching && !s.paused && !s.stopping
}

// forgetChargeAfter is how long a released record may take to return. The member never learns that another has
// finished it.
const forgetChargeAfter = 5 * time.Minute

func (sp sharePolicy[R]) mayGetAgain(_ PartitionID, seenAt time.Time) bool {
	return sp.s.now.Sub(seenAt) <= forgetChargeAfter
}

func (sharePolicy[R]) prepareOperation() {}

func (sharePolicy[R]) commitOf(calls []*Call[R]) Commit[R] { return Commit[R]{Calls: calls} }

func (sp sharePolicy[R]) commitFailed(commit Commit[R], _ Outcome, res Result[R]) {
	s := sp.s
	s.batch.followsAbort = res.Mark.Verdict == Requeue
	s.stopKeeping(commit.Calls, &res)
	s.fail(commit.Calls, &res)
	s.undoAllIfEnding(&res)
}

func (sharePolicy[R]) beginStop() {}

// releaseAll gives the group all records back, including those that the source has fetched and not yet returned.
func (sp sharePolicy[R]) releaseAll() bool {
	s := sp.s
	switch {
	case s.fetching:
		return false
	case !s.hasDrainedSource:
		s.hasDrainedSource = true
		s.startDrainFetch()
		return false
	case s.queued == 0:
		return true
	}
	s.checkLocks(func(R) Lock { return Expiring })
	s.startOperation(true)
	return false
}
