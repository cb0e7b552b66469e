package scheduler

import (
	"slices"
	"time"
)

// A table needs little from the scheduler, because the order of records already fits it: see package store.

// awaitRestore holds back a new partition until [Restored]. The source has assigned it paused, so that no fetch can come first.
func (s *Scheduler[R]) awaitRestore(p *partition[R]) {
	p.isRestoring = true
	s.admission.noteAssignedPaused(p)
}

// restored lets a partition be fetched, called and committed.
func (s *Scheduler[R]) restored(e Restored) {
	p := s.byID[e.Partition]
	if p == nil {
		return
	}
	p.isRestoring = false
	s.admission.invalidate()
	if e.Refresh {
		p.committedAt = time.Time{} // so that the refresh includes it
		s.refresh.setPending(true)
	}
	s.scheduleMarkers(p)
	s.unpark()
}

// offsetsAhead returns where the calls end in each of their partitions. Without gaps, no record before that is unfinished.
func (s *Scheduler[R]) offsetsAhead(calls []*Call[R]) (offsets []Offset) {
	if !s.cfg.HasTable {
		return nil
	}
	seen := make(map[*partition[R]]bool)
	for _, c := range slices.Backward(calls) {
		for _, r := range slices.Backward(c.records) {
			if p := r.partition; !seen[p] {
				seen[p] = true
				offsets = append(offsets, p.offsetAt(r.after()))
			}
		}
	}
	return offsets
}
