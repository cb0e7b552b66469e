package sharesink

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/loop"
	"github.com/ktxn/ktxn/shareconsumer"
)

// isPostponed reports whether the task has returned Retriable for the batch. Other kept
// batches are undone: they failed with something else, and are put again at once.
func isPostponed(b batch) bool { return b.Retries > 0 }
func isUndone(b batch) bool    { return b.Retries == 0 }

// postpone has records put again after a back-off: those of b for which the task has
// returned Retriable. If they are all that b had, and b was new, whatever the task writes
// to may be down: it gets no new records until then either.
func (r *runner) postpone(op string, b batch, recs []*shareconsumer.Record, all bool, err error) {
	wait := r.m.Backoff(b.Retries + 1)
	if all && b.Retries == 0 {
		r.m.Work.Failures++
		wait = r.m.Backoff(r.m.Work.Failures)
		r.noNewBefore = time.Now().Add(wait)
	}
	r.m.Kept = append(r.m.Kept, batch{Records: recs, Retries: b.Retries + 1, NotBefore: time.Now().Add(wait), Err: err})
	r.m.Retrying(&r.m.Work, loop.Failure{Op: op, Records: len(recs), Backoff: wait, Err: err})
}

// Next returns the records for the next Put: kept ones first, then new ones.
func (r *runner) Next() (batch, error) {
	limit := r.maxPollRecords()
	if r.acceptsAtCommit() {
		limit = max(1, min(limit, r.cfg.TransactionRecords-r.m.Pending.Size()))
	}
	now := time.Now()
	switch {
	case r.keepsDue(now, isUndone):
		return r.takeKept(now, isUndone, limit), nil
	case !r.keepsDue(now, isPostponed):
		return r.poll(limit)
	case r.acceptsAtCommit() && r.m.Pending.Size() > 0:
		// The task may refuse the postponed records again. In one transaction with
		// the pending ones they would undo those each time.
		r.m.Pending.CommitAt = now
		return batch{}, nil
	}
	return r.takeKept(now, isPostponed, limit), nil
}

// keepsDue reports whether a kept batch of a kind can be put now.
func (r *runner) keepsDue(now time.Time, kind func(batch) bool) bool {
	return slices.ContainsFunc(r.m.Kept, func(b batch) bool { return kind(b) && !b.NotBefore.After(now) })
}

// takeKept removes kept records of a kind that can be put now, and returns them as they
// were read, since the task may have changed them. It joins undone batches, but not
// postponed ones: a single record that the task never takes would hold up all of them
// (TestPostponedBatchesStayApart).
func (r *runner) takeKept(now time.Time, kind func(batch) bool, limit int) batch {
	var taken batch
	var left []batch
	for _, b := range r.m.Kept {
		if kind(b) && !b.NotBefore.After(now) && (isUndone(b) || len(taken.Records) == 0) {
			n := min(limit-len(taken.Records), len(b.Records))
			taken.Records = append(taken.Records, b.Records[:n]...)
			taken.Retries = max(taken.Retries, b.Retries)
			b.Records = b.Records[n:]
		}
		if len(b.Records) > 0 {
			left = append(left, b)
		}
	}
	r.m.Kept = left
	taken.Records = loop.AsRead(taken.Records)
	return taken
}

// poll waits for new records until there is something else to do.
func (r *runner) poll(limit int) (batch, error) {
	var wakeAt time.Time
	for _, b := range r.m.Kept {
		wakeAt = loop.Sooner(wakeAt, b.NotBefore)
	}
	ctx, cancel := r.m.Until(wakeAt)
	defer cancel()
	if d := time.Until(r.noNewBefore); d > 0 {
		loop.Pause(ctx, d)
		return batch{}, nil
	}
	recs, err := r.m.Poll(ctx, limit)
	return batch{Records: recs}, err
}

// maxPollRecords is how many records a Poll may return.
func (r *runner) maxPollRecords() int {
	if n, err := parseInt32(r.cfg.Consumer["max.poll.records"], 1); err == nil {
		return int(n)
	}
	return 500
}
