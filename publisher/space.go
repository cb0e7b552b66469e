package publisher

import (
	"context"
	"slices"
	"sync"
)

// space is one of the buffer's limits. It is safe for concurrent use.
//
// A large call, which needs more than half of the limit, counts as half. If it counted fully, small calls would time out
// behind it, and a call above the limit could never run. Only one large call has space at a time, or two would fill
// the buffer.
//
// Calls get space in the order of their arrival, except that small calls pass a large one while it waits for another.
// Two semaphores, one for the turn and one for the space, were rejected: each large call would join the end of the
// queue only when it has the turn, so the tenth would wait ten times as long as a small call.
type space struct {
	half int64

	mu       sync.Mutex // guards what follows
	unused   int64
	hasLarge bool     // a large call has space
	small    []*claim // the waiting calls, oldest first
	large    []*claim
	arrivals uint64
}

// claim is a call that waits for space.
type claim struct {
	size    int64
	arrival uint64
	granted chan struct{}
}

func newSpace(limit int64) *space { return &space{half: max(limit/2, 1), unused: limit} }

func (s *space) isLarge(size int64) bool { return size > s.half }

// take waits for space. It returns false if ctx is done first.
func (s *space) take(ctx context.Context, size int64) bool {
	s.mu.Lock()
	if s.nextLocked() == nil && s.fitsLocked(size) {
		s.occupyLocked(size)
		s.mu.Unlock()
		return true
	}
	s.arrivals++
	c := &claim{size: size, arrival: s.arrivals, granted: make(chan struct{})}
	queue := s.queueOf(size)
	*queue = append(*queue, c)
	s.mu.Unlock()

	select {
	case <-c.granted:
		return true
	case <-ctx.Done():
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.Index(*queue, c)
	wasGranted := i < 0
	if !wasGranted {
		*queue = slices.Delete(*queue, i, i+1)
		s.grantLocked() // c may have held up smaller calls
	}
	return wasGranted
}

// free returns the space that take has taken.
func (s *space) free(size int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unused += min(size, s.half)
	if s.isLarge(size) {
		s.hasLarge = false
	}
	s.grantLocked()
}

func (s *space) queueOf(size int64) *[]*claim {
	if s.isLarge(size) {
		return &s.large
	}
	return &s.small
}

func (s *space) fitsLocked(size int64) bool {
	waitsForAnother := s.isLarge(size) && s.hasLarge
	return !waitsForAnother && min(size, s.half) <= s.unused
}

func (s *space) occupyLocked(size int64) {
	s.unused -= min(size, s.half)
	if s.isLarge(size) {
		s.hasLarge = true
	}
}

// nextLocked returns the call that gets space next, or nil if no call waits only for space.
func (s *space) nextLocked() (next *claim) {
	if len(s.small) > 0 {
		next = s.small[0]
	}
	mayLargeRun := len(s.large) > 0 && !s.hasLarge
	if mayLargeRun && (next == nil || s.large[0].arrival < next.arrival) {
		next = s.large[0]
	}
	return next
}

// grantLocked gives space to the waiting calls, until the next one does not fit.
func (s *space) grantLocked() {
	for c := s.nextLocked(); c != nil && s.fitsLocked(c.size); c = s.nextLocked() {
		queue := s.queueOf(c.size)
		(*queue)[0] = nil
		*queue = (*queue)[1:]
		s.occupyLocked(c.size)
		close(c.granted)
	}
}
