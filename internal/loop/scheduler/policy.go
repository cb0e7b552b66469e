package scheduler

import "time"

// policy is what differs between a consumer group and a share group. The rest of the scheduler only knows whether
// records are ordered.
//
// A member of a consumer group owns partitions. Fetching a record costs nothing but memory, and a commit moves an offset.
// A member of a share group locks each record that it fetches, and the group drops a record after a few deliveries.
type policy[R comparable] interface {
	fetchPolicy[R]
	callPolicy[R]
	commitPolicy[R]
}

type fetchPolicy[R comparable] interface {
	// room returns how many more bytes the buffer takes.
	room() int64
	// fetchLimit returns how many records to fetch now, if the member fetches at all.
	fetchLimit() int
	// planFetch returns a fetch of that many records.
	planFetch(records int) Fetch
	// cancelsFetch reports whether the fetch in progress must return, at the current fetchLimit.
	cancelsFetch(limit int) bool
	receive(Fetched[R])

	// beforeCalls and afterCalls surround the start of calls in each step.
	beforeCalls()
	afterCalls()
	// congestionChecked follows checkCongestion.
	congestionChecked()
	// recordFailed follows the failure or postponement of one of p's records.
	recordFailed(p *partition[R])
	// emptied follows the removal of p's last record.
	emptied(p *partition[R])
}

type callPolicy[R comparable] interface {
	// mayStartCall reports whether the transaction and the held output allow another call.
	mayStartCall() bool
	// endsCall reports whether a serial call that began with first, and has some work so far, takes no records of next.
	endsCall(first, next *partition[R], work time.Duration) (ends, isShort bool)
	// measureCall follows a call that has returned.
	measureCall(c *Call[R], res Result[R])
	// expelStuckCalls keeps calls that ignore their context from holding up other members.
	expelStuckCalls()
	// chooseProbe returns a buffered record that can show whether others succeed, or nil.
	chooseProbe(failing *Record[R]) *Record[R]
	// needsReserve reports whether a good record must stay uncommitted, to probe with.
	needsReserve() bool
	// mayGetAgain reports whether a record that the member last had at some time may return to it.
	mayGetAgain(id PartitionID, seenAt time.Time) bool
}

type commitPolicy[R comparable] interface {
	// prepareOperation precedes the choice of the destination's next job, also while it is busy.
	prepareOperation()
	// commitOf returns the commit of some calls.
	commitOf([]*Call[R]) Commit[R]
	// commitFailed applies the result to the commit's calls.
	commitFailed(commit Commit[R], outcome Outcome, res Result[R])
	// beginStop follows the first request to stop.
	beginStop()
	// releaseAll reports whether a member that has committed what it can may exit.
	releaseAll() bool
}

func newPolicy[R comparable](s *Scheduler[R]) policy[R] {
	if s.cfg.isOrdered() {
		return consumerPolicy[R]{s}
	}
	return sharePolicy[R]{s}
}
