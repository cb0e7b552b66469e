package scheduler

// HasQueued reports whether any record is queued, and so needs [CheckLocks] in a share group.
func (s *Scheduler[R]) HasQueued() bool { return s.queued > 0 }

// checkLocks keeps records locked during their retries. Short of a shutdown, it releases a record only
// if its lock is about to expire because it cannot be renewed.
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
