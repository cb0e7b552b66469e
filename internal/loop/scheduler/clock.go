package scheduler

import "time"

// clock is the scheduler's view of time: the time of the current event, and when it needs the next [Tick].
type clock struct {
	now    time.Time
	wakeAt time.Time // the earliest time that a decision of this step waits for; zero if none waits
	seq    uint64    // the last sequence number; they order records, calls and failures that have the same time
}

func (c *clock) advance(now time.Time) { c.now = now }

func (c *clock) nextSeq() uint64 {
	c.seq++
	return c.seq
}

// hasCome reports whether it is t or later. If not, it arranges for a Tick at t.
func (c *clock) hasCome(t time.Time) bool {
	if !t.After(c.now) {
		return true
	}
	c.wakeAt = sooner(c.wakeAt, t)
	return false
}

// wakeBy arranges for a Tick at t, if t is in the future.
func (c *clock) wakeBy(t time.Time) { c.hasCome(t) }

// cancelWake forgets the requested Tick. Each step requests those again that it still needs.
func (c *clock) cancelWake() { c.wakeAt = time.Time{} }

// sooner returns the earlier of two times, where zero means never.
func sooner(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
