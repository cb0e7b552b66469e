package scheduler

import (
	"cmp"
	"slices"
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
	nearLimit []redelivery[R]         // the records that wait for their solo calls, in the order of those calls
	solo      *Call[R]                // the solo call that is running or waits for its commit; nil if there is none
	kept      map[*Record[R]]Delivery // with KeepsNearLimit, the records that are retried even without their locks
	sawEarly  bool                    // records have been fetched, and none of the last ones was near the limit
}

// redelivery is a record near the delivery limit.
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

// noteBatches lines up the fetched records that are near the limit for solo calls. keeps is [Config.KeepsNearLimit].
func (d *deliveries[R]) noteBatches(batches []Batch[R], keeps bool) {
	before := len(d.nearLimit)
	for _, b := range batches {
		if b.Delivery == Early {
			if !b.Dropped {
				d.sawEarly = true
			}
			continue
		}
		for i := range b.Records {
			d.nearLimit = append(d.nearLimit, redelivery[R]{&b.Records[i], b.Delivery})
			if keeps {
				d.keep(&b.Records[i], b.Delivery)
			}
		}
	}
	if len(d.nearLimit) > before {
		d.sawEarly = false
		slices.SortFunc(d.nearLimit, redelivery[R].compare)
	}
}

func (d *deliveries[R]) keep(r *Record[R], delivery Delivery) {
	if d.kept == nil {
		d.kept = make(map[*Record[R]]Delivery)
	}
	d.kept[r] = delivery
}

// forget stops keeping a record that is removed.
func (d *deliveries[R]) forget(r *Record[R]) { delete(d.kept, r) }

// stopKeeping stops keeping the records of a commit that has failed, unless the application caused the failure. The cause
// may be the lack of a lock, and then every retry would fail too. So would the commits of the other kept records, so those
// that have a delivery left are fetched again.
func (d *deliveries[R]) stopKeeping(calls []*Call[R], res *Result[R]) {
	isApplicationsFailure := res.Mark.Verdict == Retry || len(res.Marks) > 0
	if isApplicationsFailure {
		return
	}
	for r, delivery := range d.kept {
		if delivery == NextToLast || slices.Contains(calls, r.call) {
			delete(d.kept, r)
		}
	}
}

// isUntriedLast reports whether r is in its last delivery, and still waits for its solo call.
func (d *deliveries[R]) isUntriedLast(r *Record[R]) bool {
	return slices.Contains(d.nearLimit, redelivery[R]{r, Last})
}

// beginSolo makes c the solo call. Its record no longer waits for one.
func (d *deliveries[R]) beginSolo(c *Call[R]) {
	d.nearLimit = slices.DeleteFunc(d.nearLimit, func(n redelivery[R]) bool { return n.record == c.records[0] })
	d.solo = c
}

// tidy forgets removed records, and the solo call once no commit of it is to be waited for. reserveCall may be nil.
func (d *deliveries[R]) tidy(reserveCall *Call[R]) {
	if c := d.solo; c != nil && (c.state == callFinished || c.expelled || c == reserveCall) {
		d.solo = nil
	}
	d.nearLimit = slices.DeleteFunc(d.nearLimit, func(n redelivery[R]) bool { return n.record.state == removed })
}

// isKept reports whether r stays in the buffer even if its lock is lost.
func (s *Scheduler[R]) isKept(r *Record[R]) bool {
	_, ok := s.deliveries.kept[r]
	return ok && !s.shutdown.isActive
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

// hasSolo reports whether a solo call is in progress, or a record is ready for one.
func (s *Scheduler[R]) hasSolo() bool { return s.deliveries.solo != nil || s.nextSolo() != nil }

// regulateSolo ends a solo call's turn, and hurries the commits before and after it.
func (s *Scheduler[R]) regulateSolo() {
	s.deliveries.tidy(s.reserve.call())
	if len(s.pending.calls) > 0 && s.hasSolo() {
		s.pending.setCommitAt(s.clock.now)
	}
}

// waitsForSolo reports whether no call may start, because a solo call is in progress or cannot start yet.
func (s *Scheduler[R]) waitsForSolo() bool {
	if s.deliveries.solo != nil {
		return true
	}
	if s.nextSolo() == nil {
		return false
	}
	awaitsCommit := len(s.pending.calls) > 0 || s.destination.operation != opNone
	awaitsCall := slices.ContainsFunc(s.calls.running, func(c *Call[R]) bool { return !c.expelled })
	return awaitsCommit || awaitsCall
}

// startSolo starts a solo call if a record is ready for one, and reports whether it has.
func (s *Scheduler[R]) startSolo() bool {
	r := s.nextSolo()
	if r == nil {
		return false
	}
	c := s.newCall(s.appendRun(nil, r, 1))
	s.deliveries.beginSolo(c)
	s.run(c)
	return true
}
