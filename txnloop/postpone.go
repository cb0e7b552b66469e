package txnloop

import (
	"errors"
	"fmt"
	"time"
)

// Postpone has the loop call the handler for the record again after d. Return it, wrapped or not, for a
// record that is not due yet. It is not a failure: it does not appear in the log, [HookFailure], [Stats]
// or [Status.Err], and counts toward neither [RetryFor] nor [Tx.Attempt]. It suggests no outage, and starts
// no backoff for other records. The record still counts as lag, and [PartitionStatus.Postponed] shows it.
//
// In other respects it is like [RetryAfter]. The loop drops what the handler has produced for the record.
// In a consumer group, the later records of the partition wait, or with [Concurrency] those of the key. A
// handler that takes batches postpones all records of the call, unless it names one with a [*RecordError].
//
// The loop waits at least 10 ms. If d is zero or negative, that doubles with each postponement up to a
// second. After a rebalance or restart the handler gets the record immediately, so compute d from the
// record, for example from its timestamp.
//
// [Each] and the inbox's handler stop at a postponed record, so copying a full call for them would be wasted.
// After a postponement or a RetryAfter, their next call gets about four records of that partition, and
// successful calls double that up to [MaxRecords]. Any other handler, including one that wraps Each, still
// gets full calls.
//
// # Share groups
//
// Use a [ConsumerGroup] for delays beyond a share group's lock duration, 30 s by default. A share group's
// record stays locked while it waits, which requires brokers that renew locks. Two of Kafka's limits then
// apply, and the loop does report those:
//
//   - Each restart of the member, even a clean one, increments the record's delivery count. By default,
//     five restarts send it to [DeadLetters] before it is due, or end Run if there is no such topic. The
//     loop logs a warning for the first record that is postponed beyond the lock duration.
//   - The group gets no record that is more than 2,000 offsets, by default, past the postponed one. If
//     such records exist and the partition has stood still for about 40 s, [Status.Err] says so.
func Postpone(d time.Duration) error { return postponeError{d} }

// postponeError is comparable, so that a test can check the delay with errors.Is.
type postponeError struct{ delay time.Duration }

func (e postponeError) Error() string { return fmt.Sprintf("the record is postponed by %v", e.delay) }

// postponementOf reports whether a handler's error is a postponement, and for how long. If err joins the errors of
// several records, only that of the first record counts, so another record's postponement cannot hide its failure.
func postponementOf(err error) (delay time.Duration, ok bool) {
	own := err
	if named, _ := errors.AsType[*RecordError](err); named != nil {
		own = named.Err
	}
	e, ok := errors.AsType[postponeError](own)
	if !ok || stackOf(err) != nil {
		return 0, false
	}
	return max(e.delay, delayOf(err)), true
}
