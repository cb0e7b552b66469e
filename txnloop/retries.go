package txnloop

import (
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop"
)

// retries decides what becomes of records that have failed. It does no I/O.
//
// A batch that fails is tried again as it is, and then divided, until one record fails by itself: a
// suspect. That alone proves nothing, since all records fail in an outage. A suspect is given up only
// after this sequence:
//
//  1. It fails.
//  2. Another record succeeds.
//  3. It fails.
//  4. Another record succeeds, at least RetryFor after step 2.
//  5. It fails.
//
// If no other records get through by themselves, a kept one is tried as a probe, and its output is
// aborted.
type retries[R comparable] struct {
	m        *loop.Member[R]
	record   func(R) *kgo.Record
	retryFor time.Duration
	limit    int  // of records in a call
	ordered  bool // no record may overtake another of its partition

	suspects    map[R]*suspect
	good        R // the kept record that has last succeeded as a probe, if any
	goodSince   time.Time
	lastSuccess moment
	stalledAt   time.Time // when the first new suspect after lastSuccess failed, if there is one
	events      int
	wantsProbe  bool

	// Suspects have their own back-off, or one of them would slow down all other records. And they take
	// turns with those, since each try may last until HandlerTimeout.
	ofSuspects, ofOthers backoff
	othersNext           bool
}

// suspect is a record that has failed by itself.
type suspect struct {
	backoff

	failed   moment // the last time
	since    moment // step 2; zero: it has not come
	rejected bool   // by the handler, as a probe
	// outOfTurn is set while it has failed only as a probe, behind another record of its partition.
	// It is not retried there, so the time that it waits does not count.
	outOfTurn bool
}

// moment is a time, and its place among the events of a member: two may have the same time.
type moment struct {
	n  int
	at time.Time
}

func (r *retries[R]) now() moment {
	r.events++
	return moment{r.events, time.Now()}
}

// backoff is a wait that doubles with each failure. It begins low, since dividing a batch takes a
// few failures in a row.
type backoff struct {
	failures  int
	notBefore time.Time
}

const firstBackoff = 10 * time.Millisecond

func (b *backoff) fail() time.Duration {
	wait := min(maxBackoff, firstBackoff<<min(b.failures, 20))
	b.failures++
	b.notBefore = time.Now().Add(wait)
	return wait
}

// isGuilty reports whether a record that has just failed has come to step 5.
func (r *retries[R]) isGuilty(rec R) bool {
	s := r.suspects[rec]
	return s != nil && s.since.n > 0 && s.failed.n > s.since.n &&
		r.lastSuccess.n > s.failed.n && r.lastSuccess.at.Sub(s.since.at) >= r.retryFor
}

// succeeded notes the success of a call that began at a moment. The time in which more records have
// failed and none has succeeded was an outage, and does not count toward RetryFor.
func (r *retries[R]) succeeded(began moment) {
	r.lastSuccess, r.ofSuspects, r.ofOthers = began, backoff{}, backoff{}
	for _, s := range r.suspects {
		switch {
		case s.since.n == 0 && s.failed.n < began.n && !s.outOfTurn:
			s.since, s.backoff = began, backoff{} // that of an outage would leave it only a few tries
		case s.since.n > 0 && !r.stalledAt.IsZero():
			s.since.at = s.since.at.Add(max(0, began.at.Sub(r.stalledAt)))
		}
	}
	r.stalledAt = time.Time{}
}

// failed keeps the records of a batch that has failed, and returns how long they wait.
func (r *retries[R]) failed(b loop.Batch[R], err error) time.Duration {
	recs := b.Records
	if s := r.suspects[recs[0]]; s != nil && len(recs) == 1 {
		r.keep(b, err, recs)
		r.wantsProbe = s.since.n == 0 || time.Since(s.since.at) >= r.retryFor
		return max(r.suspect(recs[0]), r.ofSuspects.fail())
	}
	named, _ := errors.AsType[*RecordError](err)
	switch i := slices.IndexFunc(recs, func(rec R) bool { return len(recs) == 1 || named.names(r.record(rec)) }); {
	case b.Retries == 0:
		r.keep(b, err, recs)
	case i >= 0:
		r.suspect(recs[i])
		half := (i + 1 + len(recs)) / 2 // more bad ones may follow it, and would hold up the rest
		r.keep(b, err, recs[:i], recs[i:i+1], recs[i+1:half], recs[half:])
	default:
		r.keep(b, err, recs[:len(recs)/2], recs[len(recs)/2:])
	}
	return r.ofOthers.fail()
}

// keep keeps the parts of a batch. Where the order is free, other records come first.
func (r *retries[R]) keep(b loop.Batch[R], err error, parts ...[]R) {
	at := len(r.m.Kept)
	if r.ordered {
		at = 0
	}
	for _, part := range slices.Backward(parts) {
		if len(part) > 0 {
			r.m.Kept = slices.Insert(r.m.Kept, at, loop.Batch[R]{Records: part, Retries: b.Retries + 1, Err: err})
		}
	}
}

// suspect notes that a record has failed by itself.
func (r *retries[R]) suspect(rec R) time.Duration {
	if rec == r.good { // it has succeeded before, so this is an outage, which counts against nobody
		r.good = *new(R)
		for _, s := range r.suspects {
			s.since = moment{}
		}
	}
	if r.suspects == nil {
		r.suspects = make(map[R]*suspect)
	}
	s := r.suspects[rec]
	if s == nil {
		s = new(suspect)
		r.suspects[rec], r.stalledAt = s, loop.Sooner(r.stalledAt, time.Now())
	}
	s.failed, s.outOfTurn = r.now(), false
	return s.fail()
}

func (r *retries[R]) probeSucceeded(rec R, began moment) {
	delete(r.suspects, rec)
	if rec != r.good {
		r.good, r.goodSince = rec, time.Now()
	}
	r.succeeded(began)
}

func (r *retries[R]) probeFailed(rec R, rejected bool) time.Duration {
	of := &r.ofOthers
	if r.suspects[rec] != nil || r.ordered {
		of = &r.ofSuspects
	}
	r.suspect(rec)
	r.suspects[rec].rejected, r.suspects[rec].outOfTurn = rejected, r.ordered
	return of.fail()
}
