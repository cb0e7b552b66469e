package member

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/scheduler"
)

const (
	// lockCheckInterval is the longest time between two checks of the queued records' locks.
	lockCheckInterval = time.Second
	// concurrentLockCheckInterval replaces the check before each call, when calls are concurrent.
	concurrentLockCheckInterval = 100 * time.Millisecond
)

func (m *Member[R]) mustCheckLocks(now time.Time, e scheduler.Event, hadQueued bool) bool {
	switch e := e.(type) {
	case scheduler.Fetched[R]:
		if !hadQueued {
			m.checkLocksAt = now.Add(concurrentLockCheckInterval)
			return false
		}
	case scheduler.Done[R]:
		if e.Outcome != scheduler.Succeeded {
			return true
		}
	}
	return m.cfg.Scheduler.Concurrency == 1 || !now.Before(m.checkLocksAt)
}

func (m *Member[R]) checkLocks(now time.Time) {
	next := lockCheckInterval
	if m.cfg.Scheduler.Concurrency > 1 {
		next = concurrentLockCheckInterval
	}
	m.sched.Note(now, scheduler.CheckLocks[R]{LockOf: func(r R) scheduler.Lock {
		lock, left := m.locks.LockOf(r)
		if lock == scheduler.Held {
			next = min(next, left)
		}
		return lock
	}})
	m.checkLocksAt = now.Add(next)
}

// release returns records to the share group. Those that it would drop become dead letters, or are
// reported with their offsets.
func (m *Member[R]) release(recs []scheduler.Rejection[R]) scheduler.Result[R] {
	ctx, cancel := m.cfg.Contexts.Cleanup()
	defer cancel()
	res := scheduler.Result[R]{Mark: scheduler.Mark{Verdict: scheduler.Remove}}
	last := m.locks.Release(ctx, recs)
	if len(last) == 0 {
		return res
	}
	lost := RecordsOf(last)
	f := &scheduler.Failure{Op: "last delivery", Records: len(last), Fatal: true, Err: fmt.Errorf("%s: %w", listOffsets(m.cfg.Source.AsRead(lost)), last[0].Err)}
	if m.cfg.DeadLetters.Topic == "" {
		m.locks.Drop(ctx, lost)
		f.Ends, res.Failure = m.cfg.FailOnDeliveryLimit, f
		return res
	}
	res.Notice, res.Marks = f, make(map[R]scheduler.Mark, len(last))
	for _, r := range last {
		res.Marks[r.Record] = scheduler.Mark{Verdict: scheduler.Reject, Err: r.Err}
	}
	return res
}

// surrender releases the records of a call that does not return. Those in their last delivery stay.
func (m *Member[R]) surrender(recs []R) {
	ctx, cancel := m.cfg.Contexts.Cleanup()
	defer cancel()
	released := make([]scheduler.Rejection[R], len(recs))
	for i, r := range recs {
		released[i] = scheduler.Rejection[R]{Record: r, Err: errUndone}
	}
	m.locks.Release(ctx, released)
}

// CompareRecords orders records by topic, partition and offset.
func CompareRecords(a, b *kgo.Record) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
}

// maxOffsetRanges is how many ranges of offsets an error lists.
const maxOffsetRanges = 10

// listOffsets says where records are, so that they can be read again from there.
func listOffsets(recs []*kgo.Record) string {
	recs = slices.SortedFunc(slices.Values(recs), CompareRecords)
	var ranges []string
	for i := 0; i < len(recs); {
		first, last := recs[i], recs[i]
		for i++; i < len(recs) && recs[i].Topic == last.Topic && recs[i].Partition == last.Partition && recs[i].Offset == last.Offset+1; i++ {
			last = recs[i]
		}
		if len(ranges) == maxOffsetRanges {
			return strings.Join(ranges, "; ") + "; and more"
		}
		offsets := fmt.Sprintf("offset %d", first.Offset)
		if last != first {
			offsets = fmt.Sprintf("offsets %d to %d", first.Offset, last.Offset)
		}
		ranges = append(ranges, fmt.Sprintf("%s of partition %d of topic %q", offsets, first.Partition, first.Topic))
	}
	return strings.Join(ranges, "; ")
}
