package scheduler

import (
	"slices"

	"github.com/ktxn/ktxn/internal/share/locksize"
)

// skips keeps a share group's failing partitions from stopping the fetches of the others (rule 10).
//
// A member fetches only what it can run soon. Suppose that all records of one partition fail. They wait
// for its backoff, so the member would never fetch again. Once a record has failed for congestedAfter,
// fetches therefore skip its partition while that cannot use more records, and its records no longer
// count as work. A shorter failure skips nothing, because a fetch that finds the other partitions empty
// keeps the share session busy for half a second.
//
// The broker's own limit on locks is no substitute. It allows 2,000 in each partition, and a restart
// during an outage would cost them all a delivery.
//
// With [Postpone] nothing is skipped, because a failure there means that the destination is down.
type skips struct {
	isIsolating bool          // some partition keeps failing
	partitions  []PartitionID // the partitions that the next fetch skips
}

const (
	// maxQueuedLocks is how many records of a share group may wait. Another member may be able to
	// process further records. Beyond this limit, the member fetches only while some partition keeps failing, and
	// only the partitions that have fewer than manyFailing failing records.
	maxQueuedLocks = 500
	// manyFailing is the number of failing records from which a partition counts as failing as a whole, rather than
	// as having a few poison records. A member whose first call fails fetches enough to reach this number.
	manyFailing = locksize.Sample
	// maxLocks is the number of waiting records at which the member stops fetching even the partitions that have
	// fewer than manyFailing failing records.
	maxLocks = 10_000
)

// restart begins a new choice, in which no partition is skipped yet.
func (sk *skips) restart(isIsolating bool) {
	sk.isIsolating = isIsolating
	sk.partitions = sk.partitions[:0]
}

func (sk *skips) add(id PartitionID) { sk.partitions = append(sk.partitions, id) }

// chooseSkips decides which partitions the next fetch skips.
func (s *Scheduler[R]) chooseSkips() {
	isIsolating := s.retries.failing > 0 && slices.ContainsFunc(s.partitions, s.keepsFailing)
	s.skips.restart(isIsolating)
	if !isIsolating {
		return
	}
	for _, p := range s.partitions {
		if s.isSkipped(p) {
			s.skips.add(p.id)
		}
	}
}

// isSkipped reports whether fetches must leave out p now.
func (s *Scheduler[R]) isSkipped(p *partition[R]) bool {
	if !s.skips.isIsolating || s.extraFetch.from == p {
		return false
	}
	hasManyFailing := p.failing >= manyFailing
	hasFreshRecords := p.freshRecords(s.cfg.Ordering) > 0
	doNewRecordsSucceed := p.brakes.backoff.failures == 0
	switch {
	case hasManyFailing && s.hasManyLocks(), s.isFullOfPostponed(p):
		return true
	case !s.keepsFailing(p):
		return false
	case !hasManyFailing && doNewRecordsSucceed:
		return hasFreshRecords && s.isBraked(p, fresh)
	}
	hasSerialCall := s.cfg.isSerial() && p.turns.running > 0
	return hasFreshRecords || s.isBackingOff(&p.brakes.backoff) || hasSerialCall
}

// keepsFailing reports whether a share partition's oldest failing record has failed for congestedAfter.
func (s *Scheduler[R]) keepsFailing(p *partition[R]) bool {
	if p.failing == 0 || s.cfg.Retry != Search {
		return false
	}
	for r := p.head; r != nil; r = r.next {
		if r.retry != nil {
			return s.isFullOfPostponed(p) || s.clock.dueOrWake(r.retry.since.Add(congestedAfter))
		}
	}
	return false
}

// hasManyLocks reports whether the member has reached maxQueuedLocks.
func (s *Scheduler[R]) hasManyLocks() bool {
	return max(s.queued, s.retries.failing) >= max(maxQueuedLocks, s.cfg.Concurrency)
}

// mayLockMore reports whether a share group's waiting records and backoff allow a fetch.
func (s *Scheduler[R]) mayLockMore() bool {
	if s.skips.isIsolating {
		return s.queued < max(maxLocks, s.cfg.Concurrency)
	}
	return s.queued < max(maxQueuedLocks, s.cfg.Concurrency, s.batchSize()) && !s.isBackingOff(&s.brakes.backoff)
}

// runsSkipped reports whether the serial call is for a skipped partition. Slow failing calls may follow
// each other without a break, so a fetch cannot wait until no call is running.
//
// A call that has outlasted CallTimeout does not count. It may never return, and the fetched records would be locked
// without running. A call that has no buffered records, such as the probe of a peeked record, does not count either.
func (s *Scheduler[R]) runsSkipped() bool {
	return slices.ContainsFunc(s.calls.running, func(c *Call[R]) bool {
		return len(c.records) > 0 && !c.overdue && s.isSkipped(c.records[0].partition)
	})
}
