package scheduler

import (
	"slices"
	"time"
)

// pending holds the processed calls that wait for a commit, and says when that commit is due.
type pending[R comparable] struct {
	// calls are in the order in which they were processed. With ByKey the slice is empty, because the partitions' records
	// determine what can be committed.
	calls []*Call[R]
	// records and bytes are the size of the calls, including output. With ByKey they count what was added since the last
	// recount.
	records int
	bytes   int64

	commitAt time.Time // when the next commit is due; zero if there is nothing to commit
	idleAt   time.Time // with CommitWhenIdle, when to stop waiting for more calls; zero once a concurrent call has started
}

func (pe *pending[R]) add(c *Call[R], ordering Ordering) {
	if ordering != ByKey {
		pe.calls = append(pe.calls, c)
	}
	pe.count(c)
}

func (pe *pending[R]) count(c *Call[R]) {
	pe.records += len(c.records)
	pe.bytes += c.bytes + c.output
}

// recount sets records and bytes to the size of calls.
func (pe *pending[R]) recount() {
	pe.records = 0
	pe.bytes = 0
	for _, c := range pe.calls {
		pe.count(c)
	}
}

func (pe *pending[R]) remove(c *Call[R]) {
	pe.calls = without(pe.calls, c)
	pe.recount()
}

func (pe *pending[R]) removeAll() {
	pe.calls = nil
	pe.recount()
}

// take removes and returns the calls with a tag.
func (pe *pending[R]) take(tag *retry[R]) (taken []*Call[R]) {
	var left []*Call[R]
	for _, c := range pe.calls {
		if c.tag == tag {
			taken = append(taken, c)
		} else {
			left = append(left, c)
		}
	}
	pe.calls = left
	pe.recount()
	return taken
}

func (pe *pending[R]) hasTaggedCall() bool { return slices.ContainsFunc(pe.calls, (*Call[R]).hasTag) }

func (pe *pending[R]) isScheduled() bool { return !pe.commitAt.IsZero() }

func (pe *pending[R]) setCommitAt(t time.Time) { pe.commitAt = t }

// commitBy schedules a commit at t, unless one is due earlier.
func (pe *pending[R]) commitBy(t time.Time) { pe.commitAt = sooner(pe.commitAt, t) }

func (pe *pending[R]) unschedule() { pe.commitAt = time.Time{} }

func (pe *pending[R]) setIdleAt(t time.Time) { pe.idleAt = t }

// awaitCommit schedules the commit of a processed call. If by is zero, the commit is due now.
func (s *Scheduler[R]) awaitCommit(c *Call[R], by time.Time) {
	s.pending.add(c, s.cfg.Ordering)
	if by.IsZero() {
		by = s.clock.now
	}
	s.pending.commitBy(by)
	if c.hasTag() {
		s.commitNow()
	}
}

// commitNow makes the next commit due, and exempts it from [spacing], because other work is waiting for it.
func (s *Scheduler[R]) commitNow() {
	s.pending.setCommitAt(s.clock.now)
	s.spacing.waive()
}

func (s *Scheduler[R]) isCommitDue() bool {
	if !s.pending.isScheduled() {
		return false
	}
	isFull := s.hasEnoughRecords() || s.pending.bytes > s.fullBytes()
	isDrainWaiting := s.shutdown.isActive || s.rebalance.isWaiting()
	if isFull || isDrainWaiting {
		return true
	}
	return s.clock.dueOrWake(s.pending.commitAt) && s.spacingAllowsCommit()
}

// hasEnoughRecords reports whether a share group's transaction is due by the number of its records. An early commit makes
// room in the broker's window. But the records that the source has locked take room too, and a commit would only delay them.
//
// In a crowded partition, any number is enough. Four sinks that each waited with 500 records for more would all wait for
// their commit interval.
func (s *Scheduler[R]) hasEnoughRecords() bool {
	isEnough := s.pending.records >= s.cfg.CommitRecords || s.fetch.isCrowded && !s.cfg.CommitWhenIdle
	if s.cfg.CommitRecords == 0 || !isEnough {
		return false
	}
	hasMostRecords := s.cfg.MaxPending > 0 && s.pending.records >= s.cfg.MaxPending
	hasMoreLocked := s.fetch.hasLocked || s.hasFresh(1) || len(s.calls.running) > 0
	return hasMostRecords || !hasMoreLocked || !s.mayExtendTransaction()
}

// quickCall is how long a concurrent call may run and still hold up a commit. It is less than a replicated commit takes.
const quickCall = 20 * time.Millisecond

// mayExtendTransaction reports whether a share group's commit may wait for the other records that the member has locked.
//
// With concurrent calls, an early commit overlaps the remaining ones, so it waits only in a crowded partition. Each fetch
// would otherwise take two commits there, and its second half would hold the window during both. One slow call ends that
// wait, or the finished records would hold the window for as long as it runs.
func (s *Scheduler[R]) mayExtendTransaction() bool {
	switch {
	case s.cfg.isSerial():
		return true
	case !s.fetch.isCrowded:
		return false
	}
	hasSlowCall := len(s.calls.running) > 0 && s.clock.dueOrWake(s.calls.running[0].Began.Add(quickCall))
	return !hasSlowCall
}

// fullBytes is the size at which a transaction is committed early. Larger ones spread the round trips
// over more records. Serial calls of a consumer group stop one transaction ahead, so the buffer needs
// room for only two, unless it also holds backlogs.
func (s *Scheduler[R]) fullBytes() int64 {
	if s.cfg.CommitBytes > 0 {
		return s.cfg.CommitBytes
	}
	if s.cfg.Ordering == ByPartition && !s.quota.isRationing() {
		return s.cfg.MaxBytes / 16 * 7
	}
	return s.cfg.MaxBytes / 4
}

// isIdle reports whether CommitWhenIdle lets a commit begin before it is due.
func (s *Scheduler[R]) isIdle() bool {
	if !s.cfg.CommitWhenIdle || !s.pending.isScheduled() {
		return false
	}
	waitsForConcurrentCalls := len(s.calls.running) > 0 && s.pending.idleAt.IsZero()
	return !waitsForConcurrentCalls && s.clock.dueOrWake(s.pending.idleAt)
}
