package scheduler

import (
	"math"
	"time"
)

// refresh commits the offsets of idle partitions again, so that they do not expire.
type refresh struct {
	dueAt     time.Time // when the next refresh is due
	isPending bool      // the next commit includes idle partitions
}

const (
	// A group's offsets expire after offsets.retention.minutes, which is at least 1. Those that are
	// older than refreshAge are committed again at an interval and at shutdown.
	refreshInterval = 30 * time.Second
	refreshAge      = 10 * time.Second
	// maxRefreshed keeps the offsets of a transaction below the broker's limit for one batch.
	maxRefreshed = 1000
)

func (r *refresh) setPending(isPending bool) { r.isPending = isPending }

// beginIfDue makes a refresh pending once per refreshInterval.
func (r *refresh) beginIfDue(clock *clock) {
	if clock.dueOrWake(r.dueAt) {
		r.isPending = true
		r.dueAt = clock.now.Add(refreshInterval)
		clock.wakeBy(r.dueAt)
	}
}

// scheduleRefresh schedules a commit if a refresh is pending and no other commit would carry it.
func (s *Scheduler[R]) scheduleRefresh() {
	if len(s.partitions) == 0 {
		return
	}
	s.refresh.beginIfDue(&s.clock)
	if s.refresh.isPending && !s.pending.isScheduled() {
		s.pending.setCommitAt(s.clock.now)
	}
}

// scheduleMarkers schedules a commit if only markers were fetched since the last.
func (s *Scheduler[R]) scheduleMarkers(p *partition[R]) {
	hasOnlyMarkers := p.records == 0 && p.next.Offset != p.committed.Offset
	if hasOnlyMarkers && !s.pending.isScheduled() {
		s.pending.setCommitAt(s.clock.now.Add(SlowCall))
	}
}

// takeOffsets finishes the assembly of a commit: each partition's lastInTxn becomes its lastCommitting. It returns the
// positions to commit, and whether they are all committed already.
func (s *Scheduler[R]) takeOffsets() (offsets []Offset, unchanged bool) {
	unchanged = true
	refreshed := 0
	for _, p := range s.partitions {
		if p.isRestoring { // its checkpoint is not known yet
			continue
		}
		o := s.progress(p)
		hasRecordsInTxn := p.lastInTxn != nil
		p.lastCommitting = p.lastInTxn
		p.lastInTxn = nil
		p.gaps.beginCommit()
		mayRefresh := s.refresh.isPending && refreshed < maxRefreshed
		switch {
		case o.Position.Offset < 0 && p.head != nil: // the group has no offset yet: see Assigned
			o = Offset{Partition: p.id, Position: Position{p.head.Offset, -1}}
		case o.Position.Offset < 0:
			continue
		case hasRecordsInTxn || o.Position.Offset != p.committed.Offset:
			unchanged = false
		case mayRefresh && s.clock.now.Sub(p.committedAt) >= refreshAge:
			refreshed++
		default:
			continue
		}
		offsets = append(offsets, o)
	}
	s.refresh.setPending(refreshed == maxRefreshed) // further partitions may be waiting
	return offsets, unchanged
}

// progress returns where a partition will be after the commit that is being assembled.
func (s *Scheduler[R]) progress(p *partition[R]) Offset {
	last := p.lastInTxn
	mayHaveRanges := s.cfg.FitsGaps != nil || len(p.gaps.finished.Ranges) > 0
	switch {
	case last != nil && mayHaveRanges:
		return p.progressPastGaps(last, nil)
	case last == p.tail: // past any markers, or the group's lag would never be 0
		return p.offsetAt(p.next)
	case last != nil:
		return Offset{Partition: p.id, Position: last.after()}
	}
	return Offset{Partition: p.id, Position: p.committed, Finished: p.gaps.finished}
}

// offsetAt returns the offset of a partition in which everything before a position is finished.
func (p *partition[R]) offsetAt(at Position) Offset {
	return Offset{Partition: p.id, Position: at, Finished: p.gaps.finished.Within(at.Offset, math.MaxInt64)}
}
