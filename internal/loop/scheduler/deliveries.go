package scheduler

import (
	"cmp"
	"slices"
	"time"
)

// Delivery says how close a share group's record is to the delivery limit.
type Delivery uint8

const (
	// Early is a first delivery, or one that at least two more can follow.
	Early Delivery = iota
	// NextToLast is a redelivery that only one more can follow.
	NextToLast
	// Last is the delivery after which the group drops the record.
	Last
)

// deliveries keeps a share group from dropping records that never ran (rule 13).
//
// Suppose that one of 500 fetched records kills the process. All 500 are redelivered together, and after
// five crashes the group drops them all. So a record near the limit gets a solo call: earlier calls are
// committed first, and nothing else is fetched or run until the solo call is committed or has failed.
// Its retries are ordinary calls, since it has not killed the process.
//
// Suppose that locks cannot be renewed, and the destination is down for an hour. Each time a lock expires,
// the member fetches the record again, until the group drops it. With KeepsNearLimit, the member stops
// fetching and retries the copy that it has. The other records wait on the broker, where an outage or a
// restart costs them nothing. Earlier deliveries are not kept, because a failing record would then always
// block the member.
type deliveries[R comparable] struct {
	size      fetchSize
	nearLimit []redelivery[R] // have not run yet; in the order of their calls
	solo      *Call[R]
	kept      map[*Record[R]]Delivery // with KeepsNearLimit
	sawEarly  bool                    // none of the last fetched records was near the limit
}

type redelivery[R comparable] struct {
	record   *Record[R]
	delivery Delivery
}

// compare orders the solo calls. A member learns a delivery count only by fetching, so one that is
// running at full speed gets the fatal record along with its neighbors. In the next to last delivery
// they run forward, which commits those before it. In the last they run backward, which commits the rest.
func (a redelivery[R]) compare(b redelivery[R]) int {
	p, q := a.record.partition.id, b.record.partition.id
	order := cmp.Or(cmp.Compare(p.Topic, q.Topic), cmp.Compare(p.Index, q.Index), cmp.Compare(a.record.Offset, b.record.Offset))
	if a.delivery == Last {
		order = -order
	}
	return cmp.Or(cmp.Compare(b.delivery, a.delivery), order)
}

// noteDeliveries follows a fetch whose records have been queued.
func (s *Scheduler[R]) noteDeliveries(batches []Batch[R]) {
	d, before := &s.deliveries, len(s.deliveries.nearLimit)
	for _, b := range batches {
		if b.Delivery == Early {
			d.sawEarly = d.sawEarly || !b.Dropped
			continue
		}
		for i := range b.Records {
			d.nearLimit = append(d.nearLimit, redelivery[R]{&b.Records[i], b.Delivery})
			s.keep(&b.Records[i], b.Delivery)
		}
	}
	if len(d.nearLimit) > before {
		d.sawEarly = false
		slices.SortFunc(d.nearLimit, redelivery[R].compare)
	}
}

func (s *Scheduler[R]) keep(r *Record[R], delivery Delivery) {
	if !s.cfg.KeepsNearLimit {
		return
	}
	if s.deliveries.kept == nil {
		s.deliveries.kept = make(map[*Record[R]]Delivery)
	}
	s.deliveries.kept[r] = delivery
}

func (s *Scheduler[R]) isKept(r *Record[R]) bool {
	_, ok := s.deliveries.kept[r]
	return ok && !s.stopping
}

// stopKeeping follows a failed commit. Unless the application caused the failure, it may be for lack
// of a lock, and then every retry would fail too. So would the commits of the other kept records, so those
// that have a delivery left are fetched again.
func (s *Scheduler[R]) stopKeeping(calls []*Call[R], res *Result[R]) {
	if res.Mark.Verdict == Retry || len(res.Marks) > 0 {
		return
	}
	for r, delivery := range s.deliveries.kept {
		if delivery == NextToLast || slices.Contains(calls, r.call) {
			delete(s.deliveries.kept, r)
		}
	}
}

// nextSolo returns the record that must run next, if any. A partition that backs off holds up no other.
func (s *Scheduler[R]) nextSolo() *Record[R] {
	for _, n := range s.deliveries.nearLimit {
		if r := n.record; r.queue == fresh && !s.isBraked(r.partition, fresh) && s.mayRun(r) {
			return r
		}
	}
	return nil
}

func (s *Scheduler[R]) hasSolo() bool { return s.deliveries.solo != nil || s.nextSolo() != nil }

// regulateSolo ends a solo call's turn, and hurries the commits before and after it.
func (s *Scheduler[R]) regulateSolo() {
	d := &s.deliveries
	if c := d.solo; c != nil && (c.state == callFinished || c.expelled || s.reserve != nil && s.reserve.call == c) {
		d.solo = nil
	}
	d.nearLimit = slices.DeleteFunc(d.nearLimit, func(n redelivery[R]) bool { return n.record.state == removed })
	if len(s.done) > 0 && s.hasSolo() {
		s.commitAt = s.now
	}
}

// waitsForSolo reports whether no call may start, because a solo call is in progress or cannot start yet.
func (s *Scheduler[R]) waitsForSolo() bool {
	if s.deliveries.solo != nil {
		return true
	}
	return s.nextSolo() != nil &&
		(len(s.done) > 0 || s.operation != opNone || slices.ContainsFunc(s.running, func(c *Call[R]) bool { return !c.expelled }))
}

// startSolo reports whether it has started a call.
func (s *Scheduler[R]) startSolo() bool {
	d, r := &s.deliveries, s.nextSolo()
	if r == nil {
		return false
	}
	d.nearLimit = slices.DeleteFunc(d.nearLimit, func(n redelivery[R]) bool { return n.record == r })
	d.solo = s.newCall(s.appendRun(nil, r, 1))
	s.run(d.solo)
	return true
}

// limitLocks lowers a share group's fetch to what the member can run soon.
func (s *Scheduler[R]) limitLocks(f Fetch) Fetch {
	n := max(cmp.Or(s.deliveries.size.records, firstFetch), s.cfg.Concurrency)
	if s.isIsolating && s.newlyFailing > 0 {
		n = min(n, firstFetch) // it may be an outage, which would lock a full fetch in every partition
	}
	if n < s.cfg.MaxRecords && s.extraFetch.from == nil {
		f.Records, f.Locks = min(f.Records, n), n
	}
	f.OneFirst = !s.deliveries.sawEarly
	return f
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

// sizeFetches sizes the next fetches by a call that has returned.
func (s *Scheduler[R]) sizeFetches(c *Call[R], res *Result[R]) {
	if c.Probe || res.Mark.Skipped || res.isOnlyPostponement() {
		return
	}
	size, t := &s.deliveries.size, timing{len(c.Records), max(time.Microsecond, s.now.Sub(c.Began))}
	size.records = cmp.Or(size.records, firstFetch)
	switch {
	case res.Failure != nil && !hasAccepted(c, res):
		// An outage's quick failures must not look like a fast handler.
		if !s.cfg.isSerial() && (timing{s.cfg.Concurrency, t.took}).fitting() < size.records {
			size.afterConcurrent(t.took, s.cfg.Concurrency)
		}
	case !s.cfg.isSerial():
		size.afterConcurrent(t.took, s.cfg.Concurrency)
	case res.Failure == nil && !res.Undo:
		size.afterBatch(t, countRequeued(res))
	case t.took < fetchedWork:
		// It may have failed at its second record, which says nothing about the rate. But without any
		// growth, each few failing records would delay those behind them by another backoff.
		size.records = max(size.records, 2*t.records)
	}
	size.records = min(size.records, s.cfg.MaxRecords)
}
