package inbox

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/ktxn/ktxn/internal/loop/loopcall"
)

// progress is what a handler knows of a partition. It lasts for one assignment, or one Run in a share
// group, because the group may have been rewound before the next.
type progress struct {
	isTableChecked atomic.Bool // checkTable has succeeded for the partition

	// loop and assignment identify the Run and the assignment. assignment is nil in a share group.
	loop       *loopcall.Loop
	assignment *loopcall.Assignment
	// last is the partition's last mark, or nil if none is known.
	last atomic.Pointer[lastMark]

	mu        sync.Mutex // guards what follows
	checked   int64      // the offset that the last check has found at or above the floor
	checkedAt time.Time  // the time of that check, or zero before the first
	highest   int64      // the highest offset of the checked call and of those admitted since
}

// admit reports whether a call's records need no check of the floor. The floor follows the group's offset,
// so only a step back can cross it. Concurrent calls take small steps back all the time, so a check also
// covers those for validFor. admit remembers the highest offset that it has admitted.
func (p *progress) admit(s span, validFor time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.checkedAt.IsZero() || s.from < p.checked {
		return false
	}
	stepsBack := s.from <= p.highest
	if stepsBack && time.Since(p.checkedAt) >= validFor {
		return false
	}
	p.highest = max(p.highest, s.to)
	return true
}

// recordFloorCheck records that a check has found a call's records at or above the floor.
func (p *progress) recordFloorCheck(s span) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.checked = s.from
	p.checkedAt = time.Now()
	p.highest = s.to
}

// span is the lowest and the highest offset that a call has in a partition.
type span struct{ from, to int64 }

// progresses holds a handler's progress in each partition. Its zero value is ready for use.
type progresses struct {
	mu  sync.Mutex
	all map[partition]*progress
}

// of returns the progress in a partition. It starts a new one if the call belongs to another Run or assignment.
func (ps *progresses) of(c loopcall.Call, p partition) *progress {
	loop := c.Loop()
	assignment := c.Assignment(p.topic, p.index)
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if known := ps.all[p]; known != nil && known.loop == loop && known.assignment == assignment {
		return known
	}
	fresh := &progress{loop: loop, assignment: assignment}
	if assignment != nil && usesMetadata(c) {
		fresh.last.Store(decodeLastMark(p, assignment.Latest()))
	}
	if ps.all == nil {
		ps.all = make(map[partition]*progress)
	}
	ps.all[p] = fresh
	return fresh
}

// usesMetadata reports whether the last marks in the commit metadata are this handler's. A wrapper may
// divide a partition's records between the inboxes of several databases.
func usesMetadata(c loopcall.Call) bool { return !c.IsWrapped() }
