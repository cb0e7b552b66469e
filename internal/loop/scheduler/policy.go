package scheduler

import "time"

// policy is what differs between a consumer group and a share group. The rest of the scheduler only knows whether
// records are ordered.
//
// A member of a consumer group owns partitions. Fetching a record costs nothing but memory, and a commit moves an offset.
// A member of a share group locks each record that it fetches, and the group drops a record after a few deliveries.
//
// A policy has no state. It chooses which parts of the scheduler apply, and so is the only type that holds all of it.
type policy[R comparable] interface {
	fetchPolicy[R]
	callPolicy[R]
	commitPolicy[R]
}

// fetchPolicy decides what is fetched, and what enters the buffer.
type fetchPolicy[R comparable] interface {
	// freeBytes returns how many more bytes the buffer takes. It is negative if the buffer is overfull.
	freeBytes() int64
	// recordsToFetch returns how many records to fetch now, or 0 if the member must not fetch.
	recordsToFetch() int
	// planFetch returns a fetch of that many records.
	planFetch(records int) Fetch
	// mustCancelFetch reports whether the fetch in progress must return. It takes the current recordsToFetch.
	mustCancelFetch(records int) bool
	// placeFetched puts fetched records into the buffer or among the arrivals.
	placeFetched(Fetched[R])

	// supplyCalls decides which records are available to the calls that a step is about to start.
	supplyCalls()
	// resupplyCalls makes further records available once those calls have taken theirs, and starts calls for them.
	resupplyCalls()
	// redivideBuffer has the partitions' quotas and fetches decided again, after a check for congestion.
	redivideBuffer()
	// limitFailingPartition subjects p to a quota, because one of its records has failed or was postponed.
	limitFailingPartition(p *partition[R])
	// keepsEmptyPartitions reports whether the member still has a partition once its last record is removed.
	keepsEmptyPartitions() bool
}

// callPolicy decides when calls start, and which records they get.
type callPolicy[R comparable] interface {
	// mayStartCall reports whether the transaction and the held output allow another call.
	mayStartCall() bool
	// endsCallBefore reports whether a serial call that began with records of first takes none of next. work is how long
	// its records so far will take. isShort means that the call ends in order to be quick: see [slowCalls].
	endsCallBefore(first, next *partition[R], work time.Duration) (ends, isShort bool)
	// resizeFetches adapts the size of the next fetches to the speed of a call that has returned.
	resizeFetches(c *Call[R], res Result[R])
	// expelStuckCalls keeps calls that ignore their context from holding up other members.
	expelStuckCalls()
	// chooseProbe returns a buffered record that can show whether others succeed, or nil.
	chooseProbe(failing *Record[R]) *Record[R]
	// needsReserve reports whether a good record must stay uncommitted, to probe with.
	needsReserve() bool
	// mayGetRecordAgain reports whether a record of a partition, which the member last had at seenAt, may return to it.
	mayGetRecordAgain(id PartitionID, seenAt time.Time) bool
}

// commitPolicy decides what a transaction contains, and what follows if it fails.
type commitPolicy[R comparable] interface {
	// scheduleTransactions writes the next transaction ahead, or schedules a refresh of offsets, if either is due.
	scheduleTransactions()
	// buildCommit returns the commit of some calls.
	buildCommit([]*Call[R]) Commit[R]
	// undoFailedCommit undoes the calls of a commit, and applies the result to their records.
	undoFailedCommit(commit Commit[R], outcome Outcome, res Result[R])
	// refreshesOffsetsAtStop reports whether a shutdown commits the offsets of idle partitions again.
	refreshesOffsetsAtStop() bool
	// releaseBeforeExit takes the next step in giving back the records that the member has not committed. It reports
	// whether none is left to give back, so that the member may exit.
	releaseBeforeExit() bool
}

func newPolicy[R comparable](s *Scheduler[R]) policy[R] {
	if s.cfg.isOrdered() {
		return consumerPolicy[R]{s}
	}
	return sharePolicy[R]{s}
}
