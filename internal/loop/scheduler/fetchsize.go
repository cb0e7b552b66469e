package scheduler

import (
	"slices"

	"github.com/ktxn/ktxn/internal/share/locksize"
)

// A member of a share group locks what it can finish soon (rule 13). Package locksize has that rule, and this file
// connects it to the calls and fetches.

// resizeFetches passes a call that has returned to the member's pace.
func (s *Scheduler[R]) resizeFetches(c *Call[R], res *Result[R]) {
	if c.Probe {
		return
	}
	work := locksize.Work{
		Records: len(c.Records), Took: s.clock.now.Sub(c.Began),
		IsBatch: !s.cfg.StopsAtRecord, Concurrency: s.cfg.Concurrency,
	}
	switch left := countRequeued(res); {
	case res.Mark.Skipped || res.isOnlyPostponement():
		work.End = locksize.Skipped
	case res.Failure != nil && !hasAccepted(c, res):
		work.End = locksize.Failed
	case res.Failure != nil || res.Undo:
		work.End = locksize.PartlyFailed
	case left > 0:
		work.End = locksize.Cut
		work.Records -= left
	}
	s.lockSize.Note(work)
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
	f.Locks = max(s.lockSize.Records(), s.cfg.Concurrency)
	if s.cfg.isSerial() && f.Locks > s.cfg.MaxRecords {
		f.Locks -= f.Locks % s.cfg.MaxRecords // a bulk load takes as long for the remainder as for a full call
	}
	if s.batch.isWaiting {
		f.Locks = max(f.Locks, s.batch.missing)
	}
	mayBeOutage := s.skips.isIsolating && s.retries.newlyFailing > 0
	switch {
	case s.extraFetch.isPending():
		f.Locks = max(f.Locks, maxQueuedLocks)
	case mayBeOutage:
		f.Locks = min(f.Locks, manyFailing) // an outage would lock a full fetch in every partition
	}
	f.Records = min(f.Records, f.Locks)
	f.OneFirst = !s.deliveries.sawEarly
	return f
}
