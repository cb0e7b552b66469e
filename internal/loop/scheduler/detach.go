package scheduler

import (
	"slices"
	"time"
)

const (
	// detachAfter is how long a record must have been failing before its partition is detached. It saves the copies for a
	// failure that passes at the first retries.
	detachAfter = 100 * time.Millisecond
	// detachedTogether is the most records that share memory, which is freed with the last of them.
	detachedTogether = 256
)

// detach copies the records of a blocked partition. Each would otherwise keep a whole fetch
// response in memory.
func (p *partition[R]) detach(cfg *Config[R]) {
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
	detachQueued(cfg, recs)
}

// detachFetched copies records that have not entered the buffer, unless they are copies already.
func detachFetched[R comparable](cfg *Config[R], recs []Record[R]) {
	isInResponse := func(r Record[R]) bool { return !r.isDetached }
	if !slices.ContainsFunc(recs, isInResponse) {
		return
	}
	values := make([]R, len(recs))
	for i := range recs {
		values[i] = recs[i].Value
	}
	for i, value := range cfg.Detach(values) {
		recs[i].Value = value
		recs[i].isDetached = cfg.FitsGaps == nil // otherwise detachQueued must still give it a copy of its own
	}
}

// detachesEarly reports whether records are copied as soon as they are fetched. A record cannot be copied once a call has it.
// If its result then waited behind a gap, it would keep the response in memory beside the copies of all its neighbors.
func (s *Scheduler[R]) detachesEarly() bool {
	mayResultsWait := s.cfg.Ordering == ByKey && s.cfg.FitsGaps == nil
	readsFarAhead := s.buffer.bytes > s.cfg.MaxBytes/16
	return mayResultsWait && (s.congestion.isCongested || readsFarAhead)
}

// detachQueued copies those of the records that are queued in a detached partition. It skips the records of calls, whose
// results name them by their current values, and is called again for those that fail.
func detachQueued[R comparable](cfg *Config[R], recs []*Record[R]) {
	needsCopy := func(r *Record[R]) bool { return r.state == queued && !r.isDetached && r.partition.detached != nil }
	var values []R
	for _, r := range recs {
		if needsCopy(r) {
			values = append(values, r.Value)
		}
	}
	if len(values) == 0 {
		return
	}
	together := detachedTogether
	if cfg.FitsGaps != nil {
		together = 1 // any of them may stay for hours
	}
	for some := range slices.Chunk(values, together) {
		copy(some, cfg.Detach(some))
	}
	for _, r := range recs {
		if needsCopy(r) {
			r.Value = values[0]
			r.isDetached = true
			values = values[1:]
		}
	}
}
