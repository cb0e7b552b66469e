package scheduler_test

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// share models a share group.
type share struct {
	deliveries []*delivery
	peeks      map[*entry]*delivery
	peeking    bool
	solo       *invocation // the last one
}

func lockOf(r *record) scheduler.Lock { return r.lock }

// reach splits a log into the entries that can be delivered and those too far behind the oldest.
func (w *world) reach(l *log) (near, far []*entry) {
	oldest := slices.IndexFunc(l.entries, func(e *entry) bool { return !e.finished })
	if oldest < 0 {
		return nil, nil
	}
	end := min(len(l.entries), oldest+w.inReach)
	return l.entries[oldest:end], l.entries[end:]
}

func (w *world) acquire(l *log, limit int) (b batch, ok bool) {
	b.Partition.Topic = l.topic
	if slices.Contains(w.fetch.Skip, b.Partition) {
		return b, false
	}
	near, _ := w.reach(l)
	for _, e := range near {
		if !e.finished && e.held == nil && len(b.Records) < limit {
			next := w.nextDelivery(e)
			if len(b.Records) > 0 && next != b.Delivery {
				break
			}
			b.Delivery, e.held = next, &delivery{entry: e, id: b.Partition, needsSolo: next != scheduler.Early}
			e.deliveries++
			w.deliveries = append(w.deliveries, e.held)
			b.Records = append(b.Records, fetchedRecord(e.held, recordSize))
		}
	}
	return b, b.Records != nil
}

func (w *world) nextDelivery(e *entry) scheduler.Delivery {
	switch {
	case e.deliveries == 0 || e.deliveries < w.deliveryLimit-2:
		return scheduler.Early
	case e.deliveries == w.deliveryLimit-2:
		return scheduler.NextToLast
	}
	return scheduler.Last
}

func (w *world) checkSolo(inv *invocation) {
	isActive := func(other *invocation) bool { return other.state == running && !other.stuck }
	check(w.solo == nil || !isActive(w.solo), "rule 13: a call starts beside a record near the delivery limit")
	if inv.Probe || !slices.ContainsFunc(inv.Records, func(r *record) bool { return r.needsSolo }) {
		return
	}
	check(len(inv.Records) == 1 && !w.busy && !slices.ContainsFunc(w.running, isActive), "rule 13: a record near the delivery limit does not run alone")
	w.solo, inv.Records[0].needsSolo = inv, false
}

// keep notes the records that KeepsNearLimit applies to, as the scheduler gets them.
func (w *world) keep(batches []batch) {
	for _, b := range batches {
		for i := range b.Records {
			b.Records[i].Value.mustKeep = w.cfg.KeepsNearLimit && b.Delivery != scheduler.Early
		}
	}
}

func (d *delivery) isKept() bool { return d.mustKeep && d.lock != scheduler.Returned }

// allowRelease follows a broker's failure to commit recs. Only the last deliveries of other records must
// still be kept.
func (w *world) allowRelease(recs []*record) {
	for _, d := range w.deliveries {
		d.mustKeep = d.mustKeep && d.deliveries >= w.deliveryLimit && !containsEntry(recs, d.entry)
	}
}

func (w *world) lacksLock(r *record) bool {
	return r.lock == scheduler.Returned || w.commitNeedsLock && r.lock == scheduler.Expiring && !r.isLast
}

func (w *world) unlock(d *delivery) {
	if d.lock = scheduler.Returned; d.held == d {
		d.held = nil
	}
	w.pollSoon()
}

func (w *world) loseLocks() {
	for _, d := range w.deliveries {
		if d.lock == scheduler.Held && w.oneIn(2) {
			d.lock = scheduler.Expiring
		}
	}
	w.post(scheduler.Tick{})
}

func (w *world) release(recs []scheduler.Rejection[*record]) {
	for _, r := range recs {
		check(r.Err != nil, "a record is released without a cause")
		check(w.stopping || r.Record.lock != scheduler.Held, "a record is released before its lock expires")
		check(w.stopping || !r.Record.isKept(), "a kept record is released")
	}
	w.operate(func() done {
		res := result{Mark: scheduler.Mark{Verdict: scheduler.Remove}}
		for _, r := range recs {
			if d := r.Record; d.lock != scheduler.Returned && d.deliveries >= w.deliveryLimit {
				d.isLast, res.Notice = true, lastDeliveryNotice()
				mark(&res, d, scheduler.Reject)
			} else {
				w.unlock(d.delivery)
			}
		}
		return done{Result: res}
	})
}

func (w *world) surrender(recs []*record) {
	for _, r := range recs {
		w.unlock(r.delivery)
	}
}

func (w *world) peek(behind *record) {
	check(!w.peeking, "two peeks are in progress")
	w.peeking = true
	w.after(w.upTo(20*time.Millisecond), func() {
		var e scheduler.Peeked[*record]
		if _, far := w.reach(behind.log); len(far) > 0 {
			target := pick(w, far...)
			if w.peeks == nil {
				w.peeks = make(map[*entry]*delivery)
			}
			if w.peeks[target] == nil {
				w.peeks[target] = &delivery{entry: target, lock: scheduler.Returned}
			}
			e.Record, e.Offset = &record{w.peeks[target]}, target.offset
		}
		w.peeking = false
		w.post(e)
	})
}
