package scheduler

import "time"

// Event is something that has happened.
type Event interface{ event() }

type isEvent struct{}

func (isEvent) event() {}

// PartitionID identifies one assignment of a partition. If a partition is revoked and assigned
// again, its Epoch differs, and late events for the old assignment are ignored. In a share group
// the Epoch is 0.
type PartitionID struct {
	Topic string
	Index int32
	Epoch int64
}

// Position is the next offset to read, and the leader epoch of the record before it.
type Position struct {
	Offset      int64
	LeaderEpoch int32
}

// Offset is a position in a partition.
type Offset struct {
	Partition PartitionID
	Position  Position
	Finished  Finished
	// Checkpoint describes the partition's table at this offset. The scheduler neither reads nor sets it.
	Checkpoint string
}

// Assigned adds partitions of a consumer group at their committed positions. If an Offset is
// negative, that of the first fetched record is committed.
type Assigned struct {
	isEvent

	Partitions []Offset
}

// Restored lets a partition start. With [Config.HasTable], a partition is assigned with its fetches paused, and
// has neither calls nor commits until then.
type Restored struct {
	isEvent

	Partition PartitionID
	// Refresh asks for a commit of its offset, even if that does not change.
	Refresh bool
}

// Revoking announces a rebalance, which waits for [AllowRebalance]. The work on Partitions is
// finished and committed first.
type Revoking struct {
	isEvent

	Partitions []PartitionID
	// Suspend also finishes the work on all other partitions, and starts none until [Rejoined].
	Suspend bool
	// Allow is passed back in AllowRebalance.
	Allow func()
}

// Rejoined ends a suspension.
type Rejoined struct{ isEvent }

// Lost drops partitions that another member may already own.
type Lost struct {
	isEvent

	Partitions []PartitionID
}

// Batch holds consecutive records of one partition.
type Batch[R comparable] struct {
	Partition PartitionID
	// Records belongs to the scheduler from now on. It is empty if only markers were read.
	Records []Record[R]
	// Next is the position after the records and any markers. Unordered ignores it.
	Next Position
	// End is the offset at which the log ended, if that is known.
	End int64
	// Rewinds is the Serial of the last [Rewind] that the source had applied.
	Rewinds int
	// Dropped means that a share group has given up on the records. No call gets them, since one of
	// them may be what killed the last process. They are released like records whose locks are lost.
	Dropped bool
	// Delivery applies to all of the records. Only Unordered may set it.
	Delivery Delivery
}

// Fetched is the result of a [Fetch].
type Fetched[R comparable] struct {
	isEvent

	Batches []Batch[R]
	// More is true if the next fetch will probably return records immediately.
	More bool
	// HasLocked is true if a share group's source holds more records, which are locked already.
	HasLocked bool
	// IsCrowded is true if the member and others have lately filled much of a share partition's window.
	IsCrowded bool
	// Turnover means that every partition of a consumer group has had a chance to be fetched since the last Turnover.
	// The source has returned all records that it held then and, if its responses are full, a part of each backlog.
	Turnover bool
	// HeldBytes is about the size of the records that a consumer group has fetched, and not returned yet.
	HeldBytes int64
	// PartBytes is about the size of the records that its next response will have for a partition with a backlog.
	PartBytes int64
	// RoundTrip is how long a consumer group's slowest broker needs for a Fetch if it has records. It is 0 if that is unknown.
	RoundTrip time.Duration
	// Ends has the offsets at which the logs of some partitions end.
	Ends    []Offset
	Failure *Failure
}

// CallDone is the result of a [StartCall].
type CallDone[R comparable] struct {
	isEvent

	Call   *Call[R]
	Result Result[R]
}

// JoinRequested asks for a [Write], so that a running call can use the transaction.
type JoinRequested[R comparable] struct {
	isEvent

	Call *Call[R]
}

// RoomRequested asks for a [GrantRoom], so that a concurrent call can hold more output.
type RoomRequested[R comparable] struct {
	isEvent

	Call  *Call[R]
	Bytes int64
}

// Outcome is how a transaction ended.
type Outcome uint8

const (
	// Succeeded means that the action had its effect.
	Succeeded Outcome = iota
	// Aborted means that the action failed, and that nothing of the transaction will be committed.
	Aborted
	// Unknown means that the transaction may have been committed.
	Unknown
)

// Flushed says that the output of the [Commit] in progress is written, and allows a [WriteAhead].
type Flushed struct{ isEvent }

// OffsetsAdded says that a consumer group's [Commit] has written its output and its offsets, so only EndTxn is left.
type OffsetsAdded struct{ isEvent }

// Done is the result of a [Write], [Commit], [Abort] or [Release]. Only one of those is in
// progress at a time.
type Done[R comparable] struct {
	isEvent

	Outcome Outcome
	// Result says what becomes of the records of a failed transaction or a Release.
	Result Result[R]
}

// Lock is the state of a share group record's lock.
type Lock uint8

const (
	// Held means that the record can still be processed.
	Held Lock = iota
	// Expiring means that the lock is lost or about to expire, so the record must be released.
	Expiring
	// Returned means that the record is acknowledged, or that a fetch will return it again.
	Returned
)

// CheckLocks drops or releases the queued records of a share group that are no longer held. It may
// be passed to [Scheduler.Note], to precede another event.
type CheckLocks[R comparable] struct {
	isEvent

	LockOf func(R) Lock
}

// LocksLeft follows [CheckLocks], and has the least time until a queued record's lock is [Expiring].
type LocksLeft struct {
	isEvent

	Least time.Duration
}

// HelpersFound follows [FindHelpers].
type HelpersFound[R comparable] struct {
	isEvent

	HasHelpers bool
	// EndAfterCurrent makes a running call leave the records that it has not begun, and returns how many it has begun.
	// ok is false if the call cannot do that.
	EndAfterCurrent func(*Call[R]) (begun int, ok bool)
}

// Peeked is the result of a [Peek]. Record is the zero value if there is none.
type Peeked[R comparable] struct {
	isEvent

	Record R
	Offset int64
}

// Failed reports a failure of the source.
type Failed struct {
	isEvent

	Failure Failure
}

// Pause stops fetches until [Resume], and all calls except those that close gaps.
type Pause struct{ isEvent }

// Resume undoes [Pause].
type Resume struct{ isEvent }

// Stop finishes and commits the work in progress, and leads to [Exit].
type Stop struct{ isEvent }

// Tick is sent at the time that Step returned.
type Tick struct{ isEvent }
