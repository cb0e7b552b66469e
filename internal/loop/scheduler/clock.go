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

// hasCome reports whether it is t or later.
func (c *clock) hasCome(t time.Time) bool { return !t.After(c.now) }

// wakeBy arranges for a Tick at t, if t is in the future.
func (c *clock) wakeBy(t time.Time) {
	if !c.hasCome(t) {
		c.wakeAt = sooner(c.wakeAt, t)
	}
}

// dueOrWake is how a decision waits for t. It returns true if t has come. Otherwise it arranges for a Tick
// at t, at which the decision is made again. With hasCome alone, a scheduler that gets no event would sleep past t.
func (c *clock) dueOrWake(t time.Time) bool {
	c.wakeBy(t)
	return c.hasCome(t)
}

// cancelWake forgets the requested Tick. Each step requests those again that it still needs.
func (c *clock) cancelWake() { c.wakeAt = time.Time{} }

// sooner returns the earlier of two times, where zero means never.
func sooner(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
