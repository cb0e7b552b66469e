package scheduler

import "time"

// buffer tracks fetching and memory. Once output takes half of MaxBytes, or that of partitions with a
// failing record a quarter, only each partition's oldest record may start. Partitions with little output
// share another quarter. A share group waits for the next commit instead.
type buffer struct {
	skips

	bytes, output int64 // bytes includes output

	fetching, canceling bool
	fetchSince          time.Time
	more                bool // the last fetch left records behind
	fetchBackoff        throttle
	fetchErr            error
}

const (
	// minBuffered records stay in a blocked partition: the failing one, and one for a probe.
	minBuffered = 2
	// fetchTime is how long a commit waits for records that the source has announced.
	fetchTime = 10 * time.Millisecond
)

func (s *Scheduler[R]) fetched(e Fetched[R]) {
	s.fetching, s.canceling, s.more = false, false, e.More
	if !e.More {
		s.idleAt = s.idleUntilNow()
	}
	s.policy.receive(e)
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

func (s *Scheduler[R]) takeBatch(p *partition[R], b Batch[R]) {
	for i := range b.Records {
		r := &b.Records[i]
		if p.isFinished(r) {
			continue
		}
		if s.cfg.FitsGaps != nil {
			r = new(*r) // a gap would keep its whole batch in memory
		}
		if s.enqueue(p, r); b.Dropped {
			s.expire(r)
		}
	}
	p.batches++
	s.turns.update(p)
}

// idleUntilNow ends the wait for announced records, unless a call is running.
func (s *Scheduler[R]) idleUntilNow() time.Time {
	if len(s.running) > 0 {
		return s.idleAt
	}
	return s.now
}

func (s *Scheduler[R]) regulateFetch() {
	switch limit := s.policy.fetchLimit(); {
	case !s.fetching && limit > 0:
		s.startFetch(s.policy.planFetch(limit))
	case s.fetching && !s.canceling && s.policy.cancelsFetch(limit):
		s.canceling = true
		s.emit(CancelFetch{})
	}
}

func (s *Scheduler[R]) wantsNoRecords() bool { return s.paused || s.stopping || s.ending != nil }

func (s *Scheduler[R]) mayFetch() bool {
	return !s.wantsNoRecords() && !s.suspended && s.policy.room() > 0 && s.hasCome(s.fetchBackoff.until)
}

func (s *Scheduler[R]) startFetch(f Fetch) {
	s.fetching, s.fetchSince, s.fetchSkips = true, s.now, f.Skip
	s.emit(f)
}

// startDrainFetch fetches the records that a share group has locked already. It is not canceled.
func (s *Scheduler[R]) startDrainFetch() {
	s.startFetch(Fetch{Drain: true})
	s.canceling = true
}

// hasFresh reports whether at least n records could run that have not failed.
func (s *Scheduler[R]) hasFresh(n int) bool {
	if s.cfg.Ordering == ByPartition {
		for _, c := range s.running { // the records that wait for it are not listed
			if last := len(c.records) - 1; last >= 0 && c.records[last].partition.failing == 0 {
				n -= c.records[last].partition.queued
			}
		}
	}
	for _, t := range s.turns.lines[fresh] {
		if s.isSkipped(t.partition) {
			continue
		}
		if n -= s.freshIn(t.partition); n <= 0 {
			break
		}
	}
	return n <= 0
}

func (s *Scheduler[R]) freshIn(p *partition[R]) int {
	if s.cfg.Ordering == ByPartition {
		return p.queued
	}
	return len(p.queues[fresh])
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
	quarter := s.cfg.MaxBytes / 4
	switch {
	case s.cfg.Ordering != ByKey:
		return false
	case s.output > 2*quarter:
		return s.output > 3*quarter || p.failing > 0 || p.output >= quarter/int64(len(s.partitions))
	}
	return p.failing > 0 && p.output > 0 && s.quota.blockedOutput > quarter
}
