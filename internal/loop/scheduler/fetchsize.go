package scheduler

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// fetchSize is how many records a member of a share group locks at a time (rule 13).
//
// Suppose that a record takes a second, and a member fetches 500. It is stopped after ten, and so are
// its four successors. The group then drops 450 records that no call has reached.
type fetchSize struct {
	records int // the size of the next fetch; 0 until a call has been measured

	last    timing        // the last serial call that has succeeded
	other   timing        // an earlier one, of a different size
	average time.Duration // the moving average of the concurrent calls' times
}

// timing is how long some records have taken.
type timing struct {
	records int
	took    time.Duration
}

const (
	// firstFetch is the size of a fetch until a call has been measured.
	firstFetch = 16
	// fetchedWork is how long the records of a fetch should take. Twice as much still fits in a shutdown.
	fetchedWork = 2 * time.Second
)

// fitting returns how many records take fetchedWork at this rate.
func (t timing) fitting() int {
	return int(min(math.MaxInt32, float64(t.records)*float64(fetchedWork)/float64(t.took)))
}

// differsInSize reports whether one of two calls had at least twice the records of the other.
func (t timing) differsInSize(u timing) bool {
	return max(t.records, u.records) >= 2*min(t.records, u.records)
}

// callEnd is what [fetchSize] needs to know about the result of a call.
type callEnd struct {
	isSuccess      bool // the call has neither failed nor been undone
	isTotalFailure bool // the call has failed, and has accepted no record
	requeued       int  // how many of its records the call has left for the next one
}

// adapt sets the size of the next fetch from a call that has returned.
func (f *fetchSize) adapt(t timing, end callEnd, concurrency, maxRecords int) {
	f.records = cmp.Or(f.records, firstFetch)
	isSerial := concurrency == 1
	switch {
	case end.isTotalFailure:
		// An outage's quick failures must not look like a fast handler, so only a slow failure counts.
		if !isSerial && (timing{concurrency, t.took}).fitting() < f.records {
			f.adaptToConcurrent(t.took, concurrency)
		}
	case !isSerial:
		f.adaptToConcurrent(t.took, concurrency)
	case end.isSuccess:
		f.adaptToBatch(t, end.requeued)
	case t.took < fetchedWork:
		// It may have failed at its second record, which says nothing about the rate. But without any
		// growth, each few failing records would delay those behind them by another backoff.
		f.records = max(f.records, 2*t.records)
	}
	f.records = min(f.records, maxRecords)
}

// adaptToBatch sets the size from a serial call that has succeeded, and may have left some records for the next call.
//
// The rate alone is not enough. A bulk load that takes three seconds for any number of records would get
// fewer each time, and end at one. So the size changes by a factor of at least two, which shows whether
// the time depends on it.
func (f *fetchSize) adaptToBatch(t timing, left int) {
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

// adaptToConcurrent sets the size from the time of one concurrent call.
func (f *fetchSize) adaptToConcurrent(took time.Duration, concurrency int) {
	f.average = (7*cmp.Or(f.average, took) + took) / 8
	f.records = max(1, timing{concurrency, f.average}.fitting())
}

// hasSlowCalls reports whether either of the serial calls that f remembers was slow.
func (f *fetchSize) hasSlowCalls() bool { return max(f.last.took, f.other.took) >= SlowCall }

// resizeFetches passes a call that has returned to [fetchSize], unless its time says nothing about the next records.
func (s *Scheduler[R]) resizeFetches(c *Call[R], res *Result[R]) {
	if c.Probe || res.Mark.Skipped || res.isOnlyPostponement() {
		return
	}
	t := timing{records: len(c.Records), took: max(time.Microsecond, s.clock.now.Sub(c.Began))}
	end := callEnd{
		isSuccess:      res.Failure == nil && !res.Undo,
		isTotalFailure: res.Failure != nil && !hasAccepted(c, res),
		requeued:       countRequeued(res),
	}
	s.fetchSize.adapt(t, end, s.cfg.Concurrency, s.cfg.MaxRecords)
}

func countRequeued[R comparable](res *Result[R]) (n int) {
	for _, m := range res.Marks {
		if m.Verdict == Requeue {
			n++
		}
	}
	return n
}

func hasAccepted[R comparable](c *Call[R], res *Result[R]) bool {
	return !res.Undo && slices.ContainsFunc(c.Records, func(r R) bool { return res.MarkOf(r).Verdict == Accept })
}

// limitLocks lowers a share group's fetch to what the member can run soon.
func (s *Scheduler[R]) limitLocks(f Fetch) Fetch {
	locks := max(cmp.Or(s.fetchSize.records, firstFetch), s.cfg.Concurrency)
	mayBeOutage := s.skips.isIsolating && s.retries.newlyFailing > 0
	if mayBeOutage {
		locks = min(locks, firstFetch) // an outage would lock a full fetch in every partition
	}
	if locks < s.cfg.MaxRecords && !s.extraFetch.isPending() {
		f.Records = min(f.Records, locks)
		f.Locks = locks
	}
	f.OneFirst = !s.deliveries.sawEarly
	return f
}
