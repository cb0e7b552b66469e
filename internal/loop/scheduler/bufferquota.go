package scheduler

import "slices"

// quota divides a consumer group's buffer, so that no partition keeps the others out of it (rule 10).
//
// The source returns one response after another. Suppose that it holds a megabyte for a partition whose
// records take 20 ms each. It will not see another partition's new record for minutes. So a congested
// member rations: it keeps fetching, and what comes for a partition at its quota waits among the [arrivals].
//
// A partition is blocked if it has a failing record, or if its records wait while the member rations.
//
//   - A partition with enough work for the next calls gets a portion of half of MaxBytes.
//     One that only waits for a hot key gets more, because its next records may have other keys.
//   - Once blocked partitions hold half, each gets only an equal share of a quarter.
//   - Once they hold three quarters, the records beyond that share become arrivals again.
//
// The last rule is needed because a partition's records are in the buffer by the time it turns out to be blocked.
// The records that stay are copied: see detach.
type quota[R comparable] struct {
	s *Scheduler[R]

	watched       []*partition[R] // blocked, large or at their quota
	blockedBytes  int64
	blockedOutput int64 // of the partitions with a failing record
	isApplied     bool  // nothing has been fetched or committed since apply
}

// allowance is a partition's side of quota.
type allowance struct {
	isWatched bool
	isAtQuota bool // it takes no more records into the buffer
	trimmed   bool // since it was last not blocked; a record of a quarter of MaxBytes would keep leaving and returning
}

// minPortions leaves room for the next partitions when the first one gets a backlog.
const minPortions = 4

// equalShare is what each partition may hold in any case.
func (q *quota[R]) equalShare() int64 {
	return q.s.cfg.MaxBytes / 4 / int64(max(1, len(q.s.partitions)))
}

func (q *quota[R]) isRationing() bool { return q.s.isCongested && len(q.s.partitions) > 1 }

func (q *quota[R]) isBlocked(p *partition[R]) bool {
	return p.failing > 0 || q.isRationing() && (p.queued > 0 || p.isInCall())
}

// isInCall reports whether a call has records of p, which it may hand back.
func (p *partition[R]) isInCall() bool {
	return p.running > 0 || p.tail != nil && p.tail.state == running
}

// isLarge reports whether a slow key has made a partition take up half of the buffer.
func (q *quota[R]) isLarge(p *partition[R]) bool {
	s := q.s
	return s.cfg.Ordering == ByKey && len(s.partitions) > 1 && p.records >= minBuffered && p.bytes > s.cfg.MaxBytes/2
}

// review follows a check for congestion.
func (q *quota[R]) review() {
	s := q.s
	if q.isApplied = false; !s.isCongested {
		return
	}
	for _, p := range s.partitions {
		if q.watch(p); p.queued > 0 && p.head.seq <= s.checkedSeq {
			s.detach(p)
		}
	}
}

func (q *quota[R]) watch(p *partition[R]) {
	if q.isApplied = false; !p.isWatched && (q.isBlocked(p) || q.isLarge(p)) {
		p.isWatched, q.watched = true, append(q.watched, p)
	}
}

func (q *quota[R]) forget(p *partition[R]) {
	if q.isApplied = false; p.isWatched {
		q.watched = without(q.watched, p)
	}
}

// apply decides which partitions are at their quota.
func (q *quota[R]) apply() {
	s := q.s
	if q.isApplied && s.failing == 0 {
		return
	}
	q.isApplied = s.failing == 0
	quarter, share, backlogged := s.cfg.MaxBytes/4, q.equalShare(), q.count()
	isTight, isOver := q.blockedBytes > 2*quarter, q.blockedBytes > 3*quarter
	portion := max(share, 2*quarter/int64(max(minPortions, backlogged+1)))
	if isTight {
		portion = share
	}
	q.watched = slices.DeleteFunc(q.watched, func(p *partition[R]) bool {
		overShare := q.isBlocked(p) && p.bytes >= share && p.records >= minBuffered
		hasPortion := q.isRationing() && p.bytes >= portion && s.freshIn(p) >= max(minBuffered, s.cfg.MaxRecords, s.cfg.Concurrency)
		q.setAtQuota(p, overShare && isTight || hasPortion || q.isLarge(p))
		if overShare && isOver && !p.trimmed && (p.failing > 0 || p.bytes > 2*share) {
			q.trim(p, share)
		}
		keepsFailing := p.failing > 0 && p.head.retry != nil && s.now.Sub(p.head.retry.since) >= detachAfter
		if p.isAtQuota && q.isRationing() || keepsFailing {
			s.detach(p)
		}
		p.isWatched, p.trimmed = q.isBlocked(p) || p.isAtQuota, p.trimmed && q.isBlocked(p)
		return !p.isWatched
	})
}

// count sums up the blocked partitions, and returns how many want more than an equal share.
func (q *quota[R]) count() (backlogged int) {
	q.blockedBytes, q.blockedOutput = 0, 0
	share := q.equalShare()
	for _, p := range q.watched {
		if q.isBlocked(p) {
			q.blockedBytes += p.bytes
		}
		if p.failing > 0 {
			q.blockedOutput += p.output
		}
		if p.isAtQuota || p.bytes >= share {
			backlogged++
		}
	}
	return backlogged
}

func (q *quota[R]) setAtQuota(p *partition[R], isAtQuota bool) {
	if isAtQuota != p.isAtQuota || p.failing > 0 {
		q.s.admission.isSettled = false
	}
	p.isAtQuota = isAtQuota
}

// trim takes the queued records that exceed a partition's share out of the buffer.
func (q *quota[R]) trim(p *partition[R], share int64) {
	s := q.s
	p.trimmed = true
	var last *Record[R]
	count, bytes := 0, int64(0)
	for r := p.head; r != nil; r = r.next {
		if count < minBuffered || bytes < share || r.state != queued || r.retry != nil && (r.retry.notice != nil || r.retry.notBefore.After(s.now)) {
			last = r
		}
		if bytes += int64(r.Size); !r.isProcessed() {
			count++
		}
	}
	if last == p.tail {
		return
	}
	s.arrivals.handBack(p, last.next)
	// A commit in progress may already cover the markers after last.
	p.next = Position{last.next.Offset, last.LeaderEpoch}
	if len(p.finished.Ranges) > 0 {
		p.next.LeaderEpoch = last.next.LeaderEpoch // see progressPastGaps
	}
	before := p.bytes
	for r := last.next; r != nil; {
		s.remove(r)
		r, r.next = r.next, nil
	}
	last.next, p.tail = nil, last
	p.detachAgain()
	p.parked = slices.DeleteFunc(p.parked, func(r *Record[R]) bool { return r.state == removed })
	for r := p.head; r != nil; r = r.next {
		if r.successor == nil || r.successor.state != removed {
			continue
		}
		if r.successor = nil; r.chain != nil {
			r.endChain()
		}
		if key, ok := s.cfg.Key(r.Value); ok && p.lastOfKey != nil {
			p.lastOfKey[key] = r
		}
	}
	q.blockedBytes -= before - p.bytes
}
