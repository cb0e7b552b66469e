package writer

import (
	"slices"
	"sync"
	"time"
)

// The capacities of kept slices grow by a factor of four from class to class, so that a
// batch that fills up is copied a third of its size in all.
const (
	classes   = 9
	classStep = 2 // bits
)

// freeList keeps slices for their next use. A sync.Pool would lose them at each garbage
// collection, but they are large and needed again a moment later. All writers of the
// process share a list, so that a thousand sessions do not keep a thousand sets. Slices
// that were not needed for sweepInterval are given up.
type freeList[T any] struct {
	smallest int // capacity of the first class
	limit    int // elements kept at most
	clear    func([]T)

	mu       sync.Mutex
	kept     [classes][][]T
	unneeded [classes]int // the fewest that were kept at any time since the last sweep
	elements int          // kept
	swept    time.Time
}

const sweepInterval = 5 * time.Second

var (
	buffers = &freeList[byte]{smallest: 256, limit: 64 << 20}
	records = &freeList[promisedRecord]{smallest: 4, limit: 1 << 20, clear: func(s []promisedRecord) { clear(s) }}
)

// class returns the class of slices with room for n elements, -1 if none is so large.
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
	if last := len(f.kept[c]) - 1; last >= 0 {
		s := f.kept[c][last]
		f.kept[c][last] = nil
		f.kept[c] = f.kept[c][:last]
		f.unneeded[c] = min(f.unneeded[c], last)
		f.elements -= cap(s)
		f.mu.Unlock()
		return s
	}
	f.unneeded[c] = 0
	f.mu.Unlock()
	return make([]T, 0, f.smallest<<(classStep*c))
}

// grow returns s with room for n elements in all.
func (f *freeList[T]) grow(s []T, n int) []T {
	if n <= cap(s) {
		return s
	}
	if f.class(n) < 0 {
		n = max(n, cap(s)+cap(s)/2) // larger than all classes, but still not record by record
	}
	bigger := append(f.get(n), s...)
	f.put(s)
	return bigger
}

// put takes back a slice, which the caller must not use any more. Its length must cover
// all that was written, because no more is cleared.
func (f *freeList[T]) put(s []T) {
	c := f.class(cap(s))
	if c < 0 || cap(s) != f.smallest<<(classStep*c) {
		return // not made by get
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
	f.kept[c] = append(f.kept[c], s[:0])
	f.elements += cap(s)
}

// sweep gives up the slices that were not needed since the last sweep.
func (f *freeList[T]) sweep(now time.Time) {
	f.swept = now
	for c := range f.kept {
		unneeded := min(f.unneeded[c], len(f.kept[c]))
		f.elements -= unneeded * (f.smallest << (classStep * c))
		f.kept[c] = slices.Delete(f.kept[c], 0, unneeded)
		f.unneeded[c] = len(f.kept[c])
	}
}
