package scheduler_test

import (
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/scheduler"
)

// share models a share group.
type share struct {
	deliveries []*delivery
	peeks      map[*entry]*delivery
	peeking    bool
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
	near, _ := w.reach(l)
	for _, e := range near {
		if !e.finished && e.held == nil && len(b.Records) < limit {
			e.held = &delivery{entry: e, id: b.Partition}
			e.deliveries++
			w.deliveries = append(w.deliveries, e.held)
			b.Records = append(b.Records, fetchedRecord(e.held, recordSize))
		}
	}
	return b, b.Records != nil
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
