package writer

import (
	"sync/atomic"
	"time"
)

// tick is the resolution of the timestamps that the writer assigns. It matches Kafka's.
const tick = time.Millisecond

// clock caches the current time, because calling time.Now for each record would be a
// sixth of the cost of a small record. It runs a timer only while it is being read.
type clock struct {
	millis    atomic.Int64  // the cached Unix time in milliseconds; 0 while there is no timer
	read      atomic.Bool   // millis has been read since the last tick
	slowReads atomic.Uint32 // counts the reads that found no cached time
}

// readsPerTimer is the number of reads that starts a timer. Fewer are not worth the cost.
const readsPerTimer = 64

// now returns the current time, truncated to a tick. After enough reads it starts the timer that caches it.
func (c *clock) now() time.Time {
	if ms := c.millis.Load(); ms != 0 {
		if !c.read.Load() {
			c.read.Store(true)
		}
		return time.UnixMilli(ms)
	}
	now := time.Now().Truncate(tick)
	slowReads := c.slowReads.Add(1)
	if slowReads%readsPerTimer == 0 {
		startsTimer := c.millis.CompareAndSwap(0, now.UnixMilli()) // false if another goroutine was first
		if startsTimer {
			c.tickAfter(now)
		}
	}
	return now
}

// tick refreshes the cached time, or stops caching if nothing has read it since the last tick.
func (c *clock) tick() {
	wasRead := c.read.Swap(false)
	if !wasRead {
		c.millis.Store(0)
		return
	}
	now := time.Now().Truncate(tick)
	c.millis.Store(now.UnixMilli())
	c.tickAfter(now)
}

// tickAfter sets the timer for the end of the millisecond that begins at now.
func (c *clock) tickAfter(now time.Time) { time.AfterFunc(time.Until(now.Add(tick)), c.tick) }
