package scheduler_test

import (
	"time"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// requestRoom makes a concurrent call wait for room for its output before it takes its time.
func (w *world) requestRoom(inv *invocation, latency time.Duration) {
	w.after(w.upTo(2*time.Millisecond), func() {
		if inv.state != running || inv.canceled {
			w.returnAfter(0, inv)
			return
		}
		inv.waitsForRoom, inv.afterRoom = true, latency
		w.post(scheduler.RoomRequested[*record]{Call: inv.call, Bytes: inv.result.OutputBytes})
	})
}

func (w *world) grantRoom(c *call) {
	inv := w.calls[c]
	check(inv.waitsForRoom && !inv.canceled, "room is granted to a call that does not wait for it")
	inv.waitsForRoom, inv.room = false, w.outputSize
	var granted int64
	for _, other := range w.running {
		granted += other.room
	}
	check(granted <= w.cfg.MaxBytes/2+w.outputSize, "rule 12: running calls hold too much output")
	w.returnAfter(inv.afterRoom, inv)
}

// isTooLarge reports whether a concurrent call cannot hold its record's output.
func (w *world) isTooLarge(c *call) bool {
	if w.isSerial() || c.Probe || !w.faults[largeOutput] || c.Records[0].offset%4 != 1 {
		return false
	}
	w.injected[largeOutput]++
	return true
}
