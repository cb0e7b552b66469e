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
	isTableChecked atomic.Bool

	loop       *loopcall.Loop
	assignment *loopcall.Assignment // nil in a share group
	last       atomic.Pointer[lastMark]

	mu        sync.Mutex
	checked   int64     // an offset that was not below the floor
	checkedAt time.Time // zero before the first check
	highest   int64     // of the offsets that were admitted since
}

// admit reports whether a call's records need no check of the floor. The floor follows the group's offset,
// so only a step back can cross it. Concurrent calls take small steps back all the time, so a check also
// covers those for a while.
func (p *progress) admit(s span, validFor time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.checkedAt.IsZero() || s.from < p.checked || s.from <= p.highest && time.Since(p.checkedAt) >= validFor {
		return false
	}
	p.highest = max(p.highest, s.to)
	return true
}

func (p *progress) floorChecked(s span) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.checked, p.checkedAt, p.highest = s.from, time.Now(), s.to
}

// span is the lowest and the highest offset that a call has in a partition.
type span struct{ from, to int64 }

// progresses holds a handler's progress in each partition. Its zero value is ready for use.
type progresses struct {
	mu  sync.Mutex
	all map[partition]*progress
}

func (ps *progresses) of(c loopcall.Call, p partition) *progress {
	loop, assignment := c.Loop(), c.Assignment(p.topic, p.index)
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
