package scheduler

import (
	"slices"
	"time"
)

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

// detachAgain has the next detach copy all of p's records, because their copies share memory with those of records that have left.
func (p *partition[R]) detachAgain() {
	p.detached = nil
	for r := p.head; r != nil; r = r.next {
		r.isDetached = false
	}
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

// detachArrivals does the same for the arrivals of a partition at its quota, which will stay a while. It returns how
// many bytes it has copied.
func (s *Scheduler[R]) detachArrivals(p *partition[R]) (bytes int64) {
	for i := range p.arrivals {
		a := &p.arrivals[i]
		if a.isDetached || len(a.Records) == 0 {
			continue
		}
		values := make([]R, len(a.Records))
		for i := range a.Records {
			values[i] = a.Records[i].Value
		}
		for i, value := range s.cfg.Detach(values) {
			a.Records[i].Value, a.Records[i].isDetached = value, s.cfg.FitsGaps == nil // see detachQueued
		}
		a.isDetached, bytes = true, bytes+sizeOf(a.Records)
	}
	return bytes
}
