package scheduler

import (
	"cmp"
	"math"
	"time"
)

// fetchSize is how many records a member of a share group locks at a time (rule 13).
//
// Suppose that a record takes a second, and a member fetches 500. It is stopped after ten, and so are
// its four successors. The group then drops 450 records that no call has reached.
type fetchSize struct {
	records int

	last, other timing        // of serial calls; other is an earlier one of a different size
	average     time.Duration // of concurrent calls
}

type timing struct {
	records int
	took    time.Duration
}

const (
	firstFetch = 16
	// fetchedWork is how long the records of a fetch should take. Twice as much still fits in a shutdown.
	fetchedWork = 2 * time.Second
)

// fitting returns how many records take fetchedWork at this rate.
func (t timing) fitting() int {
	return int(min(math.MaxInt32, float64(t.records)*float64(fetchedWork)/float64(t.took)))
}

func (t timing) differsInSize(u timing) bool {
	return max(t.records, u.records) >= 2*min(t.records, u.records)
}

// afterBatch follows a serial call that has succeeded, and may have left some records for the next call.
//
// The rate alone is not enough. A bulk load that takes three seconds for any number of records would get
// fewer each time, and end at one. So the size changes by a factor of at least two, which shows whether
// the time depends on it.
func (f *fetchSize) afterBatch(t timing, left int) {
	t.records -= left
	if t.differsInSize(f.last) {
		f.other = f.last
	}
	f.last = t
	switch {
	case left > 0:
		f.records = max(1, t.fitting())
	case f.hasFixedCost():
		f.records = max(f.records, 4*t.records, t.fitting())
	case t.took < fetchedWork:
		f.records = max(f.records, 2*t.records, t.fitting())
	case t.records == 1:
		f.records = 2
	default:
		f.records = max(1, min(t.records/2, t.fitting()))
	}
}

// hasFixedCost reports whether at least twice the records have taken less than half as long again.
func (f *fetchSize) hasFixedCost() bool {
	small, large := f.last, f.other
	if small.records > large.records {
		small, large = large, small
	}
	hasSlowedDown := f.last.took > 2*f.other.took
	return small.differsInSize(large) && large.took < small.took*3/2 && !hasSlowedDown
}

func (f *fetchSize) afterConcurrent(took time.Duration, concurrency int) {
	f.average = (7*cmp.Or(f.average, took) + took) / 8
	f.records = max(1, timing{concurrency, f.average}.fitting())
}
