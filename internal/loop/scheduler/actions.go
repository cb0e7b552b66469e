package scheduler

// Action is something that the caller of Step must do, in the order given.
type Action interface{ action() }

type isAction struct{}

func (isAction) action() {}

// Fetch waits for records, and is followed by [Fetched]. Only one is in progress at a time.
type Fetch struct {
	isAction

	Records int
	Bytes   int64
	// ListsEnds asks for [Fetched.Ends], which may come with a later fetch.
	ListsEnds bool
	// Parts limits what a consumer group's source requests from the brokers from now on.
	Parts PartLimit
	// AllowsLargeResponses gives a consumer group's source more memory, because no records wait in the member.
	AllowsLargeResponses bool
	// Locks is how many records a share group's member can finish soon. The source may lock more than Records, for the
	// next fetches.
	Locks int
	// OneFirst locks one record, and further ones only if its [Delivery] is Early.
	OneFirst bool
	// Skip lists the partitions in which a share group must lock no more records.
	Skip []PartitionID
	// Drain returns the records that a share group has already locked, and fetches no more.
	Drain bool
}

// PartLimit is how much one response should have for one partition. The zero value leaves that to the source.
type PartLimit struct {
	// Bytes is in the unit of [Record.Size].
	Bytes int64
	// IsStrict asks for that size even if such small parts waste traffic.
	IsStrict bool
}

// CancelFetch makes the Fetch in progress return.
type CancelFetch struct{ isAction }

// PauseFetch leaves a partition out of fetches.
type PauseFetch struct {
	isAction

	Partition PartitionID
	// KeepsFetched asks the source to still return the records that it has fetched. A pause may follow another.
	KeepsFetched bool
}

// ResumeFetch undoes [PauseFetch].
type ResumeFetch struct {
	isAction

	Partition PartitionID
}

// Rewind makes a paused partition resume at an earlier position.
type Rewind struct {
	isAction

	To     Offset
	Serial int
}

// Peek looks for a record that a share group cannot deliver until Behind is finished, and is
// followed by [Peeked].
type Peek[R comparable] struct {
	isAction

	Behind R
}

// StartCall calls the application, and is followed by [CallDone].
type StartCall[R comparable] struct {
	isAction

	Call *Call[R]
}

// CancelCall cancels the context of a running call.
type CancelCall[R comparable] struct {
	isAction

	Call *Call[R]
}

// GrantRoom follows a [RoomRequested], unless the call is canceled.
type GrantRoom[R comparable] struct {
	isAction

	Call *Call[R]
}

// Keep says that a call is processed, so that later calls may read what it has written to the table. It is
// followed by the call's [Commit] or [Discard], and requires [Config.HasTable].
type Keep[R comparable] struct {
	isAction

	Call *Call[R]
}

// Discard drops whatever output a call still holds.
type Discard[R comparable] struct {
	isAction

	Call *Call[R]
}

// Write begins a transaction unless one is open, writes the output that Earlier still hold, and lets
// Call use the transaction until it returns. It is followed by [Done].
type Write[R comparable] struct {
	isAction

	Earlier []*Call[R]
	Call    *Call[R]
}

// WriteAhead begins another transaction beside the one that is being committed, and writes the output
// of Calls to it. No event follows. The next operation is the [Commit] of the same calls, or an [Abort].
type WriteAhead[R comparable] struct {
	isAction

	Calls []*Call[R]
	// Offsets say how far the calls have got in their partitions. It is nil without [Config.HasTable].
	Offsets []Offset
}

// Commit writes the remaining output and the dead letters of Calls, in order, and commits them with
// their acknowledgements or Offsets. It aborts the transaction if that fails, and is followed by
// [Done].
type Commit[R comparable] struct {
	isAction

	Calls   []*Call[R]
	Offsets []Offset
	// Trial only tests that the output can be written, without dead letters, and then aborts.
	Trial bool
	// Refresh means that Offsets are all committed already.
	Refresh bool
}

// Abort aborts the open transaction, and is followed by [Done].
type Abort struct{ isAction }

// Release returns records to a share group, and is followed by [Done]. Its result removes each
// record, or rejects it if the group will not deliver it again.
type Release[R comparable] struct {
	isAction

	Records []Rejection[R]
}

// ReleaseUnpolled makes a share group's source release the [Record.Untouched] records that no Fetch has
// returned, including those that arrive before the next Fetch. No event follows.
type ReleaseUnpolled struct{ isAction }

// FindHelpers asks whether other members of a share group could run the member's records, and is followed by [HelpersFound].
type FindHelpers struct{ isAction }

// Surrender lets other members of a share group have the records of a call that does not return.
type Surrender[R comparable] struct {
	isAction

	Records []R
}

// AllowRebalance follows each [Revoking].
type AllowRebalance struct {
	isAction

	Allow func()
}

// LeaveGroup leaves the consumer group. All partitions have been dropped.
type LeaveGroup struct{ isAction }

// JoinGroup undoes [LeaveGroup].
type JoinGroup struct{ isAction }

// Report passes a failure to the log and the hooks.
type Report struct {
	isAction

	Failure Failure
}

// GapsLimitSpeed tells the application that calls have been idle for long, which [Config.FitsGaps] would avoid. It is no failure.
type GapsLimitSpeed struct {
	isAction

	Partition PartitionID
}

// WindowIsFull tells the application that the broker delivers no more of a partition, and that nothing shows whether its
// failing records are bad. It requires [Config.CannotUndoCalls].
type WindowIsFull struct {
	isAction

	Partition PartitionID
	// Offset is that of the member's oldest record in the partition.
	Offset int64
}

// ProbedAhead tells the application that it has succeeded with a record from beyond the broker's window, which the group will
// still deliver. It requires [Config.CannotUndoCalls].
type ProbedAhead[R comparable] struct {
	isAction

	// Behind is a fetched record of the same partition.
	Behind R
	Offset int64
}

// Stopping starts the time limits of a shutdown.
type Stopping struct{ isAction }

// Exit is the last action.
type Exit struct{ isAction }
