package member

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

const (
	// lockCheckInterval is the longest time between two checks of the queued records' locks.
	lockCheckInterval = time.Second
	// concurrentLockCheckInterval replaces the check before each call, when calls are concurrent.
	concurrentLockCheckInterval = 100 * time.Millisecond
)

// hasQueuedLocks reports whether records of a share group are waiting in the scheduler, where their locks may
// expire. m.mu is held.
func (m *Member[R]) hasQueuedLocks() bool { return m.locks != nil && m.sched.HasQueued() }

// checkLocksIfDue checks the locks in every step if calls are serial. If they are concurrent, it checks after a
// failed operation and at checkLocksAt. hadQueued says whether any record was queued before e. m.mu is held.
func (m *Member[R]) checkLocksIfDue(now time.Time, e scheduler.Event, hadQueued bool) {
	if _, isFetch := e.(scheduler.Fetched[R]); isFetch && !hadQueued {
		m.checkLocksAt = now.Add(concurrentLockCheckInterval) // all queued records have only just been fetched
		return
	}
	done, isDone := e.(scheduler.Done[R])
	hasFailed := isDone && done.Outcome != scheduler.Succeeded
	isSerial := m.cfg.Scheduler.Concurrency == 1
	if hasFailed || isSerial || !now.Before(m.checkLocksAt) {
		m.checkLocks(now)
	}
}

// checkLocks has the scheduler drop or release the queued records whose locks are no longer held. It schedules the
// next check for no later than the time at which the first of the other locks runs out. m.mu is held.
func (m *Member[R]) checkLocks(now time.Time) {
	untilNextCheck := lockCheckInterval
	if m.cfg.Scheduler.Concurrency > 1 {
		untilNextCheck = concurrentLockCheckInterval
	}
	var leastLeft time.Duration // the shortest time that a held lock has left; 0 if none is held
	m.sched.Note(now, scheduler.CheckLocks[R]{LockOf: func(r R) scheduler.Lock {
		lock, left := m.locks.LockOf(r)
		if lock == scheduler.Held {
			untilNextCheck = min(untilNextCheck, left)
			if leastLeft == 0 || left < leastLeft {
				leastLeft = left
			}
		}
		return lock
	}})
	m.checkLocksAt = now.Add(untilNextCheck)
	if m.cfg.Scheduler.BatchWait > 0 && leastLeft > 0 {
		m.sched.Note(now, scheduler.LocksLeft{Least: leastLeft})
	}
}

// release returns records to the share group. Those that the group would not deliver again become dead letters.
// Without a dead-letter topic, they are dropped and reported with their offsets.
func (m *Member[R]) release(recs []scheduler.Rejection[R]) scheduler.Result[R] {
	ctx, cancel := m.cfg.Contexts.Cleanup()
	defer cancel()
	res := scheduler.Result[R]{Mark: scheduler.Mark{Verdict: scheduler.Remove}}
	kept := m.locks.Release(ctx, recs)
	last := m.unfinished(ctx, kept)
	if len(last) == 0 {
		return res
	}
	lost := RecordsOf(last)
	err := fmt.Errorf("%s: %w", listOffsets(m.cfg.Source.AsRead(lost)), last[0].Err)
	f := &scheduler.Failure{Op: opLastDelivery, Records: len(last), Fatal: true, Err: err}
	if m.cfg.DeadLetters.Topic == "" {
		m.locks.Drop(ctx, lost)
		f.Ends = m.cfg.FailOnDeliveryLimit
		res.Failure = f
		return res
	}
	res.Notice = f
	res.Marks = make(map[R]scheduler.Mark, len(last))
	for _, r := range last {
		res.Marks[r.Record] = scheduler.Mark{Verdict: scheduler.Reject, Err: r.Err}
	}
	return res
}

const opLastDelivery = "last delivery"

// unfinished takes records in their last delivery, and leaves out those that the claim log lists as done.
func (m *Member[R]) unfinished(ctx context.Context, last []scheduler.Rejection[R]) []scheduler.Rejection[R] {
	finished := m.locks.Finished(ctx, RecordsOf(last))
	return slices.DeleteFunc(slices.Clone(last), func(r scheduler.Rejection[R]) bool { return slices.Contains(finished, r.Record) })
}

// withoutFinished returns the result of a failed commit of last deliveries, if some of its records are finished.
// Those would fail every further attempt, so the result removes them and queues the others again.
func (m *Member[R]) withoutFinished(ctx context.Context, c *scheduler.Call[R]) (_ scheduler.Result[R], ok bool) {
	left := m.unfinished(ctx, c.Rejected)
	res := scheduler.Result[R]{
		Mark:      scheduler.Mark{Verdict: scheduler.Remove},
		Marks:     make(map[R]scheduler.Mark, len(left)),
		Corrected: true,
	}
	for _, r := range left {
		res.Marks[r.Record] = scheduler.Mark{Verdict: scheduler.Requeue}
	}
	return res, len(left) < len(c.Rejected)
}

// surrender releases the records of a call that does not return. The member keeps those in their last delivery.
func (m *Member[R]) surrender(recs []R) {
	ctx, cancel := m.cfg.Contexts.Cleanup()
	defer cancel()
	released := make([]scheduler.Rejection[R], len(recs))
	for i, r := range recs {
		released[i] = scheduler.Rejection[R]{Record: r, Err: ErrUndone}
	}
	m.locks.Release(ctx, released)
}

// findHelpers carries out [scheduler.FindHelpers].
func (m *Member[R]) findHelpers() {
	m.post(scheduler.HelpersFound[R]{
		HasHelpers: m.locks.HasHelpers(m.cfg.Contexts.Run),
		EndAfterCurrent: func(sc *scheduler.Call[R]) (int, bool) {
			c := m.calls.of(sc)
			if c == nil { // the scheduler has started it in this step
				return 0, false
			}
			return c.tail.close()
		},
	})
}

// Postponements returns a snapshot of the postponed records. It waits for no I/O.
func (m *Member[R]) Postponements() scheduler.Postponements {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.sched.Postponements()
}
