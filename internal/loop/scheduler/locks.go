package scheduler

import "time"

// HasQueued reports whether any record is queued, and so needs [CheckLocks] in a share group.
func (s *Scheduler[R]) HasQueued() bool { return s.queued > 0 }

// checkLocks keeps records locked during their retries. Short of a shutdown, it releases a record only
// if its lock is about to expire because it cannot be renewed. For pauses, see releaseIfPaused.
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
			switch lock := lockOf(r.Value); {
			case lock == Returned:
				s.remove(r)
			case s.isKept(r): // it is retried without its lock
			case lock == Expiring && (r.retry == nil || !r.retry.lastDelivery):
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
	isPausedWithLocks := s.paused && !s.stopping // a shutdown releases all records
	if !isPausedWithLocks || !s.hasCome(s.pausedAt.Add(longPause)) {
		return
	}
	// A canceled fetch may not have reached the source yet, and would undo ReleaseUnpolled.
	if !s.hasReleasedUnpolled && !s.fetching {
		s.hasReleasedUnpolled = true
		s.emit(ReleaseUnpolled{})
	}
	for _, p := range s.partitions {
		for r := p.head; r != nil; r = r.next {
			if r.state == queued && r.Untouched {
				s.expire(r)
			}
		}
	}
}

func (s *Scheduler[R]) expire(r *Record[R]) {
	s.setState(r, releasing)
	if r == s.reserve {
		s.reserve = nil
	}
	s.expiring = append(s.expiring, r)
}

func (s *Scheduler[R]) startRelease() {
	s.releasing, s.expiring = s.expiring, nil
	recs := make([]Rejection[R], len(s.releasing))
	for i, r := range s.releasing {
		recs[i] = Rejection[R]{r.Value, errLockLost}
		if r.cause != nil {
			recs[i].Err = *r.cause
		} else if s.stopping {
			recs[i].Err = errStopped
		}
	}
	s.begin(opRelease, Release[R]{Records: recs})
}

func (s *Scheduler[R]) released(res *Result[R]) {
	var last []*Record[R]
	for _, r := range s.releasing {
		if m := res.MarkOf(r.Value); m.Verdict == Reject {
			r.cause, last = &m.Err, append(last, r)
			s.setState(r, queued)
		} else {
			s.remove(r)
		}
	}
	s.releasing = nil
	if len(last) > 0 {
		s.condemn(last, res.Notice).lastDelivery = true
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
