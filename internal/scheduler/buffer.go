package scheduler

import (
	"slices"
	"time"
)

// buffer tracks fetching and memory. MaxBytes is divided so that a partition with a failing record,
// which is called blocked, cannot keep the others from making progress:
//
//   - Once blocked partitions hold half of it, each is fetched only up to an equal share of a quarter.
//   - Once they hold three quarters, the records beyond that share are dropped and fetched again later.
//   - Once output takes half of it, or that of blocked partitions a quarter, only each partition's
//     oldest record may start. A share group waits for the next commit instead.
//
// Pausing alone could not bound memory, because a partition's records have been fetched by the time one
// of them fails. The records that stay are copied: see detach.
type buffer[R comparable] struct {
	bytes, output               int64 // bytes includes output
	blockedBytes, blockedOutput int64
	watched                     []*partition[R] // blocked, paused or large

	fetching, canceling bool
	fetchSince          time.Time
	more                bool // the last fetch left records behind
	fetchBackoff        throttle
	fetchErr            error
}

const (
	// minBuffered records stay in a blocked partition: the failing one, and one for a probe.
	minBuffered = 2
	// maxQueuedLocks is how many records of a share group may wait. Another member may be able to
	// process further ones.
	maxQueuedLocks = 500
	// fetchTime is how long a commit waits for records that the source has announced.
	fetchTime = 10 * time.Millisecond
)

func (s *Scheduler[R]) fetched(e Fetched[R]) {
	s.fetching, s.canceling, s.more = false, false, e.More
	if !e.More {
		s.idleAt = s.idleUntilNow()
	}
	for _, b := range e.Batches {
		p := s.byID[b.Partition]
		if p == nil && !s.cfg.isOrdered() && len(b.Records) > 0 {
			p = s.addPartition(b.Partition, Position{})
		}
		if p == nil || p.rewinds != b.Rewinds {
			continue
		}
		for i := range b.Records {
			s.enqueue(p, &b.Records[i])
			if b.Dropped {
				s.expire(&b.Records[i])
			}
		}
		if s.cfg.isOrdered() {
			if p.next = b.Next; p.committed.Offset < 0 {
				s.commitAt = s.now
			}
			s.scheduleMarkers(p)
			s.watch(p)
		}
	}
	if e.Failure == nil || s.now.Sub(s.fetchSince) > s.cfg.MaxBackoff {
		s.fetchBackoff, s.fetchErr = throttle{}, nil
	}
	if e.Failure != nil {
		f := *e.Failure
		if s.fetchErr = f.Err; !f.Ends && !s.stopping {
			f.Backoff = s.backOff(&s.fetchBackoff, firstBackoff, s.seq)
		}
		s.report(f)
	}
}

// idleUntilNow ends the wait for announced records, unless a call is running.
func (s *Scheduler[R]) idleUntilNow() time.Time {
	if len(s.running) > 0 {
		return s.idleAt
	}
	return s.now
}

func (s *Scheduler[R]) regulateFetch() {
	limit := s.fetchLimit()
	switch {
	case !s.fetching && limit > 0:
		s.startFetch(Fetch{Records: limit, Bytes: s.room()})
	case !s.fetching || s.canceling || limit > 0:
	case s.paused || s.stopping || s.ending != nil || !s.cfg.isOrdered() && s.cfg.isSerial():
		// A share group's records would be locked while they cannot be processed.
		s.canceling = true
		s.emit(CancelFetch{})
	}
}

func (s *Scheduler[R]) startFetch(f Fetch) {
	s.fetching, s.fetchSince = true, s.now
	s.emit(f)
}

// startDrainFetch fetches the records that a share group has locked already. It is not canceled.
func (s *Scheduler[R]) startDrainFetch() {
	s.startFetch(Fetch{Drain: true})
	s.canceling = true
}

// room returns how many more bytes may be fetched.
func (s *Scheduler[R]) room() int64 {
	if !s.cfg.isOrdered() {
		if s.queued < minBuffered && s.bytes >= s.cfg.MaxBytes && len(s.running) == 0 && s.commitAt.IsZero() && s.operation == opNone {
			return 1 // a failing record needs another to be compared with
		}
		return s.cfg.MaxBytes - s.bytes
	}
	return s.cfg.MaxBytes - s.bytes + max(0, s.blockedBytes-s.cfg.MaxBytes/4*3)
}

// fetchLimit returns how many records to fetch now. A consumer group stays one call ahead.
func (s *Scheduler[R]) fetchLimit() int {
	if s.paused || s.stopping || s.ending != nil || s.suspended || s.room() <= 0 || !s.hasCome(s.fetchBackoff.until) {
		return 0
	}
	if s.cfg.isOrdered() {
		if s.hasFresh(max(s.cfg.MaxRecords, s.cfg.Concurrency)) {
			return 0
		}
		return s.cfg.MaxRecords
	}
	if s.hasFresh(s.cfg.Concurrency) || s.queued >= max(maxQueuedLocks, s.cfg.Concurrency) || !s.hasCome(s.backoff.until) {
		return 0
	}
	if !s.cfg.isSerial() {
		return s.cfg.MaxRecords
	}
	if !s.canStartCall() {
		return 0
	}
	return s.callLimit()
}

// hasFresh reports whether at least n records could run that have not failed.
func (s *Scheduler[R]) hasFresh(n int) bool {
	if s.cfg.Ordering != ByPartition {
		return len(s.queues[fresh]) >= n
	}
	for _, c := range s.running { // the records that wait for it are not listed
		if last := len(c.records) - 1; last >= 0 && c.records[last].partition.failing == 0 {
			n -= c.records[last].partition.queued
		}
	}
	for _, r := range s.queues[fresh] {
		if n -= r.partition.queued; n <= 0 {
			break
		}
	}
	return n <= 0
}

func (s *Scheduler[R]) holdOutput(c *Call[R], bytes int64) {
	s.bytes += bytes
	s.output += bytes
	if s.cfg.Ordering == ByKey && len(c.records) > 0 {
		p := c.records[0].partition
		p.bytes += bytes
		p.output += bytes
	}
}

func (s *Scheduler[R]) holdsTooMuchOutput(p *partition[R]) bool {
	return s.cfg.Ordering == ByKey && (s.output > s.cfg.MaxBytes/2 || p.failing > 0 && p.output > 0 && s.blockedOutput > s.cfg.MaxBytes/4)
}

// isLarge reports whether a slow key has made a partition take up half of the buffer.
func (s *Scheduler[R]) isLarge(p *partition[R]) bool {
	return s.cfg.Ordering == ByKey && len(s.partitions) > 1 && p.records >= minBuffered && p.bytes > s.cfg.MaxBytes/2
}

func (s *Scheduler[R]) watch(p *partition[R]) {
	if !p.watched && s.cfg.isOrdered() && (p.failing > 0 || s.isLarge(p)) {
		p.watched, s.watched = true, append(s.watched, p)
	}
}

// regulatePartitions pauses, trims and resumes partitions.
func (s *Scheduler[R]) regulatePartitions() {
	s.blockedBytes, s.blockedOutput = 0, 0
	for _, p := range s.watched {
		if p.failing > 0 {
			s.blockedBytes += p.bytes
			s.blockedOutput += p.output
		}
	}
	if len(s.watched) == 0 {
		return
	}
	quarter := s.cfg.MaxBytes / 4
	share, isTight, isOver := quarter/int64(len(s.partitions)), s.blockedBytes > 2*quarter, s.blockedBytes > 3*quarter
	s.watched = slices.DeleteFunc(s.watched, func(p *partition[R]) bool {
		overShare := p.failing > 0 && p.bytes >= share && p.records >= minBuffered
		// A record whose output is rejected seems to recover at each try, and must not let more in.
		staysPaused := p.fetchPaused && (overShare || s.bytes > s.cfg.MaxBytes && p.records >= minBuffered)
		s.setFetchPaused(p, overShare && isTight || staysPaused || s.isLarge(p))
		if overShare && isOver && !p.trimmed {
			s.trim(p, share)
		}
		if p.failing > 0 {
			s.detach(p)
		}
		p.watched = p.failing > 0 || p.fetchPaused
		return !p.watched
	})
}

func (s *Scheduler[R]) setFetchPaused(p *partition[R], paused bool) {
	switch {
	case paused == p.fetchPaused:
	case paused:
		s.emit(PauseFetch{Partition: p.id})
	default:
		p.trimmed = false
		s.emit(ResumeFetch{Partition: p.id})
	}
	p.fetchPaused = paused
}

// trim drops the queued records at the end of a paused partition that exceed its share.
func (s *Scheduler[R]) trim(p *partition[R], share int64) {
	p.trimmed = true
	var last *Record[R]
	count, bytes := 0, int64(0)
	for r := p.head; r != nil; r = r.next {
		if count < minBuffered || bytes < share || r.state != queued || r.retry != nil && r.retry.notice != nil {
			last = r
		}
		if bytes += int64(r.Size); !r.isProcessed() {
			count++
		}
	}
	if last == p.tail {
		return
	}
	// A commit in progress may already cover the markers after last.
	p.next = Position{last.next.Offset, last.LeaderEpoch}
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
		r.successor = nil
		if key, ok := s.cfg.Key(r.Value); ok && p.lastOfKey != nil {
			p.lastOfKey[key] = r
		}
	}
	s.blockedBytes -= before - p.bytes
	p.rewinds++
	s.emit(Rewind{To: Offset{p.id, p.next}, Serial: p.rewinds})
}

// detach copies the records of a blocked partition. Each would otherwise keep a whole fetch
// response in memory. A failure that passes at the first retries is not worth the copies.
func (s *Scheduler[R]) detach(p *partition[R]) {
	if g := p.head.retry; p.detached == p.tail || g == nil || s.now.Sub(g.since) < detachAfter {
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
	values = s.cfg.Detach(values)
	for _, r := range recs {
		if isDue(r) {
			r.Value, r.isDetached, values = values[0], true, values[1:]
		}
	}
}

const detachAfter = 100 * time.Millisecond
