package writer

import (
	"slices"
	"sync"
	"time"
)

// Capacities grow by a factor of four per size class, so a growing batch copies only a
// third of its final size in total.
const (
	classes   = 9
	classStep = 2 // bits
)

// freeList pools slices for reuse. A sync.Pool would drop them at each garbage
// collection, although they are large and needed again a moment later. All writers in the
// process share a list, so that a thousand sessions do not retain a thousand sets. Slices
// that go unused for sweepInterval are released.
type freeList[T any] struct {
	smallest int // capacity of the first class
	limit    int // the largest total capacity that the list keeps
	clear    func([]T)

	mu       sync.Mutex
	free     [classes][][]T
	unneeded [classes]int // low-water mark of each class since the last sweep
	elements int          // total capacity of the free slices
	swept    time.Time    // when the last sweep ran
}

const sweepInterval = 5 * time.Second

var (
	buffers = &freeList[byte]{smallest: 256, limit: 64 << 20}
	records = &freeList[promisedRecord]{smallest: 4, limit: 1 << 20, clear: func(s []promisedRecord) { clear(s) }}
)

// class returns the smallest class that holds n elements, or -1 if there is none.
func (f *freeList[T]) class(n int) int {
	for c, size := 0, f.smallest; c < classes; c, size = c+1, size<<classStep {
		if n <= size {
			return c
		}
	}
	return -1
}

// get returns an empty slice with room for n elements.
func (f *freeList[T]) get(n int) []T {
	c := f.class(n)
	if c < 0 {
		return make([]T, 0, n)
	}
	f.mu.Lock()
	if last := len(f.free[c]) - 1; last >= 0 {
		s := f.free[c][last]
		f.free[c][last] = nil
		f.free[c] = f.free[c][:last]
		f.unneeded[c] = min(f.unneeded[c], last)
		f.elements -= cap(s)
		f.mu.Unlock()
		return s
	}
	f.unneeded[c] = 0
	f.mu.Unlock()
	return make([]T, 0, f.smallest<<(classStep*c))
}

// grow returns s with a capacity of at least n.
func (f *freeList[T]) grow(s []T, n int) []T {
	if n <= cap(s) {
		return s
	}
	if f.class(n) < 0 {
		n = max(n, cap(s)+cap(s)/2) // grow geometrically beyond the largest class too
	}
	bigger := append(f.get(n), s...)
	f.put(s)
	return bigger
}

// put returns s to the list; the caller must not use it again. Its length must cover
// every element that was written, because only those are cleared.
func (f *freeList[T]) put(s []T) {
	c := f.class(cap(s))
	if c < 0 || cap(s) != f.smallest<<(classStep*c) {
		return // not allocated by get
	}
	if f.clear != nil {
		f.clear(s)
	}
	now := time.Now()
	f.mu.Lock()
	defer f.mu.Unlock()
	if now.Sub(f.swept) > sweepInterval {
		f.sweep(now)
	}
	if f.elements+cap(s) > f.limit {
		return
	}
	f.free[c] = append(f.free[c], s[:0])
	f.elements += cap(s)
}

// sweep releases the slices that have gone unused since the last sweep.
func (f *freeList[T]) sweep(now time.Time) {
	f.swept = now
	for c := range f.free {
		unneeded := min(f.unneeded[c], len(f.free[c]))
		f.elements -= unneeded * (f.smallest << (classStep * c))
		f.free[c] = slices.Delete(f.free[c], 0, unneeded)
		f.unneeded[c] = len(f.free[c])
	}
}
