package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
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
	next, least := lockCheckInterval, time.Duration(0)
	if m.cfg.Scheduler.Concurrency > 1 {
		next = concurrentLockCheckInterval
	}
	m.sched.Note(now, scheduler.CheckLocks[R]{LockOf: func(r R) scheduler.Lock {
		lock, left := m.locks.LockOf(r)
		if lock == scheduler.Held {
			next, least = min(next, left), min(cmp.Or(least, left), left)
		}
		return lock
	}})
	m.checkLocksAt = now.Add(next)
	if m.cfg.Scheduler.BatchWait > 0 && least > 0 {
		m.sched.Note(now, scheduler.LocksLeft{Least: least})
	}
}

// release returns records to the share group. Those that it would drop become dead letters, or are
// reported with their offsets.
func (m *Member[R]) release(recs []scheduler.Rejection[R]) scheduler.Result[R] {
	ctx, cancel := m.cfg.Contexts.Cleanup()
	defer cancel()
	res := scheduler.Result[R]{Mark: scheduler.Mark{Verdict: scheduler.Remove}}
	last := m.unfinished(ctx, m.locks.Release(ctx, recs))
	if len(last) == 0 {
		return res
	}
	lost := RecordsOf(last)
	f := &scheduler.Failure{Op: opLastDelivery, Records: len(last), Fatal: true, Err: fmt.Errorf("%s: %w", listOffsets(m.cfg.Source.AsRead(lost)), last[0].Err)}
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

const opLastDelivery = "last delivery"

var errForgotten = errors.New("no dead letter is written, because the claim log no longer shows whether another member has committed the records")

// unfinished returns the records in their last delivery that may still be dead-lettered. It reports
// those that may not, unless a transaction is known to have committed them.
func (m *Member[R]) unfinished(ctx context.Context, last []scheduler.Rejection[R]) []scheduler.Rejection[R] {
	finished, forgotten := m.locks.Finished(ctx, RecordsOf(last))
	if len(forgotten) > 0 && m.cfg.DeadLetters.Topic != "" {
		cause := last[slices.IndexFunc(last, func(r scheduler.Rejection[R]) bool { return r.Record == forgotten[0] })].Err
		m.cfg.Application.Failed(scheduler.Failure{
			Op: opLastDelivery, Records: len(forgotten), Fatal: true,
			Err: fmt.Errorf("%s: %w; %w", listOffsets(m.cfg.Source.AsRead(forgotten)), cause, errForgotten),
		})
		finished = append(finished, forgotten...)
	}
	return slices.DeleteFunc(slices.Clone(last), func(r scheduler.Rejection[R]) bool { return slices.Contains(finished, r.Record) })
}

// withoutFinished follows the failed commit of last deliveries. If some of the records are finished,
// they would fail every further attempt, so it returns a result that removes them.
func (m *Member[R]) withoutFinished(ctx context.Context, c *scheduler.Call[R]) (_ scheduler.Result[R], ok bool) {
	left := m.unfinished(ctx, c.Rejected)
	res := scheduler.Result[R]{Mark: scheduler.Mark{Verdict: scheduler.Remove}, Marks: make(map[R]scheduler.Mark, len(left)), Corrected: true}
	for _, r := range left {
		res.Marks[r.Record] = scheduler.Mark{Verdict: scheduler.Requeue}
	}
	return res, len(left) < len(c.Rejected)
}

// surrender releases the records of a call that does not return. Those in their last delivery stay.
func (m *Member[R]) surrender(recs []R) {
	ctx, cancel := m.cfg.Contexts.Cleanup()
	defer cancel()
	released := make([]scheduler.Rejection[R], len(recs))
	for i, r := range recs {
		released[i] = scheduler.Rejection[R]{Record: r, Err: ErrUndone}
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
