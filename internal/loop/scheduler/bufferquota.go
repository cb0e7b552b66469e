package scheduler

import (
	"slices"
	"time"
)

// shares divides a consumer group's buffer, so that no partition keeps the others out of it (rule 10).
//
// The source returns one response after another. Suppose that it holds a megabyte for a partition whose
// records take 20 ms each. It will not see another partition's new record for minutes. So a congested
// member rations: it keeps fetching, and pauses each partition that has enough. What comes for a paused partition
// waits outside the buffer: see admission.
//
// A partition is blocked if it has a failing record, or if its records wait while the member rations.
//
//   - A partition with enough work for the next calls is paused at its portion of half of MaxBytes.
//     One that only waits for a hot key is not, because its next records may have other keys.
//   - Once blocked partitions hold half, each gets only an equal share of a quarter.
//   - Once they hold three quarters, the records beyond that share leave the buffer. A failing partition
//     fetches them again later.
//
// Pausing alone could not bound the buffer, because a partition's records are in it by the time it
// turns out to be blocked. The records that stay are copied: see detach.
type shares[R comparable] struct {
	watched       []*partition[R] // blocked, paused or large
	blockedBytes  int64
	blockedOutput int64 // of the partitions with a failing record
	portion       int64 // at which a blocked partition is paused
	isRegulated   bool  // nothing has been fetched or committed since regulatePartitions
}

// minPortions leaves room for the next partitions when the first one gets a backlog.
const minPortions = 4

// equalShare is what each partition may hold in any case.
func (s *Scheduler[R]) equalShare() int64 {
	return s.cfg.MaxBytes / 4 / int64(max(1, len(s.partitions)))
}

func (s *Scheduler[R]) isRationing() bool {
	return s.isCongested && s.cfg.isOrdered() && len(s.partitions) > 1
}

// isCatchingUp reports whether a fast member has n records that will be done soon. If it kept its buffer
// full after one slow call, those records would wait, and the congestion would never end.
func (s *Scheduler[R]) isCatchingUp(n int) bool {
	return s.isFast() && !s.isSourceStale() && slices.ContainsFunc(s.lines[fresh], func(t ticket[R]) bool {
		return s.freshIn(t.partition) >= n && s.workOf(t.partition) < congestedAfter
	})
}

func (s *Scheduler[R]) isBlocked(p *partition[R]) bool {
	isInCall := p.running > 0 || p.tail != nil && p.tail.state == running // which may hand its records back
	return p.failing > 0 || (p.queued > 0 || isInCall) && s.isRationing()
}

// reviewShares follows a check for congestion.
func (s *Scheduler[R]) reviewShares() {
	if s.isRegulated = false; !s.isCongested || !s.cfg.isOrdered() {
		return
	}
	for _, p := range s.partitions {
		if s.watch(p); p.queued > 0 && p.head.seq <= s.checkedSeq {
			s.detach(p)
		}
	}
}

// isLarge reports whether a slow key has made a partition take up half of the buffer.
func (s *Scheduler[R]) isLarge(p *partition[R]) bool {
	return s.cfg.Ordering == ByKey && len(s.partitions) > 1 && p.records >= minBuffered && p.bytes > s.cfg.MaxBytes/2
}

func (s *Scheduler[R]) watch(p *partition[R]) {
	if s.isRegulated = false; !p.watched && s.cfg.isOrdered() && (s.isBlocked(p) || s.isLarge(p)) {
		p.watched, s.watched = true, append(s.watched, p)
	}
}

// regulatePartitions pauses, trims and resumes partitions.
func (s *Scheduler[R]) regulatePartitions() {
	if s.isRegulated && s.failing == 0 {
		return
	}
	s.isRegulated, s.blockedBytes, s.blockedOutput = s.failing == 0, 0, 0
	quarter, backlogged := s.cfg.MaxBytes/4, 0
	share := s.equalShare()
	for _, p := range s.watched {
		if s.isBlocked(p) {
			s.blockedBytes += p.bytes
		}
		if p.failing > 0 {
			s.blockedOutput += p.output
		}
		if p.fetchPaused || p.bytes >= share {
			backlogged++
		}
	}
	isTight, isOver := s.blockedBytes > 2*quarter, s.blockedBytes > 3*quarter
	if s.portion = max(share, 2*quarter/int64(max(minPortions, backlogged+1))); isTight {
		s.portion = share
	}
	s.watched = slices.DeleteFunc(s.watched, func(p *partition[R]) bool {
		overShare := s.isBlocked(p) && p.bytes >= share && p.records >= minBuffered
		isFull := overShare && isTight || s.hasEnough(p) || s.isLarge(p)
		s.setFetchPaused(p, isFull || p.fetchPaused && s.staysPaused(p, share))
		if overShare && isOver && !p.trimmed && (p.failing > 0 || p.bytes > 2*share) {
			s.trim(p, share)
		}
		if p.fetchPaused && s.isRationing() || p.failing > 0 && p.head.retry != nil && s.now.Sub(p.head.retry.since) >= detachAfter {
			s.detach(p)
		}
		p.watched = s.isBlocked(p) || p.fetchPaused
		return !p.watched
	})
}

// hasEnough reports whether a partition holds its portion, and more records would not let it run more calls. The member
// must also have work for two seconds, because a partition that is fetched again may wait half a second for that.
func (s *Scheduler[R]) hasEnough(p *partition[R]) bool {
	holdsPortion := s.isRationing() && p.bytes >= s.portion
	return holdsPortion && s.blockedBytes >= 2*s.pace() && s.freshIn(p) >= max(minBuffered, s.cfg.MaxRecords, s.cfg.Concurrency)
}

// staysPaused waits until a failing partition has room for many records, since the source drops what it has
// fetched for it at each pause.
func (s *Scheduler[R]) staysPaused(p *partition[R], share int64) bool {
	isOverfull := s.bytes > s.cfg.MaxBytes // a record whose output is rejected seems to recover at each try
	return p.records >= minBuffered && (isOverfull || p.failing > 0 && p.bytes >= share)
}

func (s *Scheduler[R]) setFetchPaused(p *partition[R], paused bool) {
	if paused != p.fetchPaused || p.failing > 0 {
		s.isSettled = false
	}
	p.fetchPaused, p.trimmed = paused, p.trimmed && paused
}

// trim takes the queued records that exceed a paused partition's share out of the buffer.
func (s *Scheduler[R]) trim(p *partition[R], share int64) {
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
	s.handBack(p, last.next, p.next)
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
	last.next, p.tail, p.detached = nil, last, nil
	p.parked = slices.DeleteFunc(p.parked, func(r *Record[R]) bool { return r.state == removed })
	for r := p.head; r != nil; r = r.next {
		r.isDetached = false // its copy shares memory with those of the dropped records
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
	s.blockedBytes -= before - p.bytes
	if p.failing > 0 {
		s.refetch(p)
	}
}

// detach copies the records of a blocked partition. Each would otherwise keep a whole fetch
// response in memory.
func (s *Scheduler[R]) detach(p *partition[R]) {
	if p.detached == p.tail {
		return
	}
	first := p.head
	if p.detached != nil {
		first = p.detached.next
	}
	var recs []*Record[R]
	for r := first; r != nil; r = r.next {
		recs = append(recs, r)
	}
	p.detached = p.tail
	s.detachQueued(recs)
}

// detachQueued skips the records of calls, whose results name them by their current values. It is
// called again for those that fail.
func (s *Scheduler[R]) detachQueued(recs []*Record[R]) {
	isDue := func(r *Record[R]) bool { return r.state == queued && !r.isDetached && r.partition.detached != nil }
	var values []R
	for _, r := range recs {
		if isDue(r) {
			values = append(values, r.Value)
		}
	}
	if len(values) == 0 {
		return
	}
	together := detachedTogether
	if s.cfg.FitsGaps != nil {
		together = 1 // any of them may stay for hours
	}
	for some := range slices.Chunk(values, together) {
		copy(some, s.cfg.Detach(some))
	}
	for _, r := range recs {
		if isDue(r) {
			r.Value, r.isDetached, values = values[0], true, values[1:]
		}
	}
}

const (
	// detachAfter spares the copies for a failure that passes at the first retries.
	detachAfter = 100 * time.Millisecond
	// detachedTogether records share their memory, which is freed with the last of them.
	detachedTogether = 256
)
