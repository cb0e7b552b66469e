package scheduler

import (
	"errors"
	"time"
)

// releases holds the records that a share group gives back: see [Release].
type releases[R comparable] struct {
	waiting    []*Record[R] // the records of the next Release
	inProgress []*Record[R] // the records of the Release in progress
}

var (
	errStopped  = errors.New("the worker ended before it was done")
	errLockLost = errors.New("its lock was lost while it waited for its turn")
)

func (rl *releases[R]) add(r *Record[R]) { rl.waiting = append(rl.waiting, r) }

// begin moves the waiting records to the Release in progress.
func (rl *releases[R]) begin() {
	rl.inProgress = rl.waiting
	rl.waiting = nil
}

func (rl *releases[R]) end() { rl.inProgress = nil }

// HasQueued reports whether any record is queued, and so needs [CheckLocks] in a share group.
func (s *Scheduler[R]) HasQueued() bool { return s.queued > 0 }

// checkLocks keeps records locked during their retries. Short of a shutdown, it releases a record only
// if its lock is about to expire because it cannot be renewed. For pauses and slow calls, see releaseIfPaused and [surplus].
//
// KIP-1302 releases a record at each failure instead. If the database is down for two seconds, the
// record then fails, is redelivered and fails again until it reaches the delivery limit, and the group
// drops it.
func (s *Scheduler[R]) checkLocks(lockOf func(R) Lock) {
	for _, p := range s.partitions {
		for r := p.head; r != nil; r = r.next {
			if r.state != queued {
				continue
			}
			lock := lockOf(r.Value)
			isReleasedAlready := r.retry != nil && r.retry.lastDelivery // and only waits for its dead letter
			switch {
			case lock == Returned:
				s.remove(r)
			case s.isKept(r): // it is retried without its lock
			case lock == Expiring && !isReleasedAlready:
				s.expire(r)
			}
		}
	}
}

// longPause is how long a paused member of a share group keeps all of its records.
const longPause = 2 * time.Second

// releaseIfPaused lets other members have the untouched records of one that stays paused. Its locks
// are renewed, so the others would reach the end of the broker's window and wait for the Resume.
//
// A release increments the delivery count. Suppose that every pause released every record. A member
// that pauses five times would fetch the same records each time, and the group would drop them. So a
// short pause releases nothing, and a long one only first deliveries: any number of pauses costs a
// record at most one delivery. A record that has run stays too, since its failures and backoff are
// known only here.
func (s *Scheduler[R]) releaseIfPaused() {
	isPausedWithLocks := s.pause.isActive && !s.shutdown.isActive // a shutdown releases all records
	if !isPausedWithLocks || !s.clock.dueOrWake(s.pause.since.Add(longPause)) {
		return
	}
	// A canceled fetch may not have reached the source yet, and would undo ReleaseUnpolled.
	if !s.pause.hasReleasedUnpolled && !s.fetch.isRunning {
		s.pause.noteUnpolledReleased()
		s.emit(ReleaseUnpolled{})
	}
	s.releaseUntouched()
}

// releaseUntouched adds the queued records that are [Record.Untouched] to the next Release.
func (s *Scheduler[R]) releaseUntouched() {
	for _, p := range s.partitions {
		for r := p.head; r != nil; r = r.next {
			if r.state == queued && r.Untouched {
				s.expire(r)
			}
		}
	}
}

// expire adds a queued record to the next Release.
func (s *Scheduler[R]) expire(r *Record[R]) {
	s.setState(r, releasing)
	s.reserve.forget(r)
	s.releases.add(r)
}

// startRelease releases the waiting records, each with the reason why it was not processed.
func (s *Scheduler[R]) startRelease() {
	s.releases.begin()
	recs := make([]Rejection[R], len(s.releases.inProgress))
	for i, r := range s.releases.inProgress {
		recs[i] = Rejection[R]{r.Value, errLockLost}
		if r.cause != nil {
			recs[i].Err = *r.cause
		} else if s.shutdown.isActive {
			recs[i].Err = errStopped
		}
	}
	s.begin(opRelease, Release[R]{Records: recs})
}

// released removes the records of a Release, and condemns those that the group will not deliver again.
func (s *Scheduler[R]) released(res *Result[R]) {
	var undeliverable []*Record[R]
	for _, r := range s.releases.inProgress {
		if m := res.MarkOf(r.Value); m.Verdict == Reject {
			r.cause = &m.Err
			s.setState(r, queued)
			undeliverable = append(undeliverable, r)
		} else {
			s.remove(r)
		}
	}
	s.releases.end()
	if len(undeliverable) > 0 {
		g := s.condemn(undeliverable, res.Notice)
		g.lastDelivery = true
	}
	if res.Failure != nil {
		s.report(*res.Failure)
	}
}

// abandonDeadLetter gives a dead letter only one attempt during a shutdown.
func (s *Scheduler[R]) abandonDeadLetter(r *Record[R]) {
	if r.retry.lastDelivery {
		s.remove(r)
	} else {
		s.setRetry(r, nil)
	}
}
