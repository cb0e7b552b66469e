package scheduler

import "time"

// Ordering says which records must be processed one after another.
type Ordering uint8

const (
	// ByPartition orders the records of each partition of a consumer group.
	ByPartition Ordering = iota
	// ByKey orders the records with the same key in each partition of a consumer group.
	ByKey
	// Unordered is for a share group, whose records are locked and acknowledged individually.
	Unordered
)

// RetryPolicy says what happens to records with the verdict [Retry].
type RetryPolicy uint8

const (
	// Search bisects a failing batch, and dead-letters a record that keeps failing while others
	// succeed.
	Search RetryPolicy = iota
	// Postpone retries the records together until they succeed (KIP-1302).
	Postpone
)

// Config configures a scheduler for records of type R.
type Config[R comparable] struct {
	Ordering Ordering
	// Key returns the hash of a record's key, if it has one. Unordered does not need it.
	Key func(R) (hash uint64, ok bool)
	// Detach returns copies of records that share no memory with their fetch responses, and only a few
	// kilobytes with each other. Unordered does not need it.
	Detach func([]R) []R
	// FitsGaps, if set, lets ByKey commit records that follow an unfinished one. It reports whether the
	// source can store an offset with its ranges.
	FitsGaps func(Offset) bool
	// HasTable makes partitions wait for [Restored], and adds [Keep]. Unordered must not set it.
	HasTable bool
	// TableSpacing, if set, is the least average time between the commits that write a partition of a table: see [spacing].
	TableSpacing time.Duration
	// IsForOther, if set, reports whether a record was replayed for another group. The application never gets
	// such a record, so it cannot serve as a probe.
	IsForOther func(R) bool
	// Describe, if set, adds a record's position to its error.
	Describe func(R, error) error

	// Concurrency limits the running calls.
	Concurrency int
	// MaxRecords limits a call and a fetch.
	MaxRecords int
	// StopsAtRecord means that the application takes a call's records one by one, and stops at the first that must
	// wait: see [callSize].
	StopsAtRecord bool
	// BatchWait, if set, is how long records wait for a call of MaxRecords. It requires a Concurrency of 1
	// and CommitWhenIdle, and in a share group [LocksLeft].
	BatchWait time.Duration
	// MaxBytes limits the buffered input and output together.
	MaxBytes int64
	// CallBytes is the memory of a processed call besides its records and output. It takes room from the [arrivals].
	CallBytes int64

	// MaxPending, if set, limits the records of a transaction.
	MaxPending int
	// CommitRecords, if set, is the number of processed records that triggers a commit, unless the source holds more: see
	// [Fetched.HasLocked].
	CommitRecords int
	// CommitBytes, if set, replaces the part of MaxBytes that triggers a commit.
	CommitBytes int64
	// CommitWhenIdle commits before Result.CommitBy if no records are waiting, or if a call is slow.
	CommitWhenIdle bool
	// AtLeastOnce means that an abort undoes only the output of the failed call.
	AtLeastOnce bool

	Retry RetryPolicy
	// SucceedsAtCommit means that only the commit of a call shows [Search] that its records have succeeded.
	SucceedsAtCommit bool
	// CannotUndoCalls means that the effects of a call stay, so [Search] avoids repeating one that has succeeded: see
	// [spares]. It requires Unordered, SucceedsAtCommit and a Concurrency of 1.
	CannotUndoCalls bool
	// IsolateRetries gives each retry a transaction of its own, so that another failure does not
	// abort the calls before it. It requires a Concurrency of 1.
	IsolateRetries bool
	// KeepsNearLimit retries a share group's record near the delivery limit even without its lock, and
	// fetches nothing until it is finished.
	KeepsNearLimit bool
	// KeepsOrder keeps a probe from overtaking an unfinished record that it must follow. It has no effect on a share group.
	KeepsOrder bool
	// RetryFor is how long a record may fail while others succeed.
	RetryFor time.Duration
	// DeadLetters is false if a poison record must end the loop.
	DeadLetters bool
	MaxBackoff  time.Duration

	// CallTimeout, if set, is when the context of a call is done. A call that outlasts it is
	// reported, and [ExpelAfter] later no longer delays other members.
	CallTimeout time.Duration
	// StallAfter, if set, is how long a commit may take before it is reported.
	StallAfter time.Duration
	// StopTimeout is how long calls may continue after [Stop].
	StopTimeout time.Duration
	// ErrStuck, if set, abandons a call that is still running [StuckAfter] after StopTimeout. It is
	// reported with CallOp as the operation.
	ErrStuck error
	CallOp   string
}

const (
	// ExpelAfter is how long after CallTimeout a call may still delay a rebalance or hold locks.
	ExpelAfter = 10 * time.Second
	// StuckAfter is how long a call may take to return after StopTimeout.
	StuckAfter = time.Second
	// SlowCall is how long a running call may delay the commit of earlier ones.
	SlowCall = time.Second
)

func (c *Config[R]) isOrdered() bool { return c.Ordering != Unordered }
func (c *Config[R]) isSerial() bool  { return c.Concurrency == 1 }

func (c *Config[R]) isForOther(value R) bool { return c.IsForOther != nil && c.IsForOther(value) }

func (c *Config[R]) describe(value R, err error) error {
	if c.Describe == nil {
		return err
	}
	return c.Describe(value, err)
}
