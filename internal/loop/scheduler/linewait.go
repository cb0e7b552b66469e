package scheduler

import (
	"math"
	"time"
)

// lineWait is how long a failing record was ready for its retry, or in its own backoff.
//
// Retries share a backoff, so they run one after another. Suppose that a share group has twenty poison records,
// and only their calls and their own backoffs counted toward RetryFor. Their clocks would run in turn, and the
// broker's window would stay full for twenty minutes. So the wait in that line counts too.
//
// A wait is no attempt, though. Suppose that a good record meets a busy database three times, and waits half a
// minute for each retry. It must get a fourth, so its waits count only after minTriesInLine failures.
//
// A record is not in line while it is parked or waits for its predecessor. The methods take [evidence.active],
// which leaves out pauses.
type lineWait struct {
	total     time.Duration // the sum of the waits that have ended
	enteredAt time.Duration // the active time at which the latest wait began
}

// minTriesInLine is how often a record must have failed alone before its waits in line count.
const minTriesInLine = 8

// sinkPatience is how many times RetryFor a sink's record must have failed if its waits in line are counted.
//
// Suppose that one shard of a database is down for two minutes. Its records look like so many poison records. A loop's
// dead letters can be replayed, but a sink searches only if it has no dead-letter topic, so what it discards is lost.
const sinkPatience = 5

// timeInLine returns how long a record must have failed, including its waits in line, to count as failing for d.
func (c *Config[R]) timeInLine(d time.Duration) time.Duration {
	if !c.CannotUndoCalls {
		return d
	}
	return min(d, math.MaxInt64/sinkPatience) * sinkPatience
}

func (w *lineWait) enter(active time.Duration) { w.enteredAt = active }
func (w *lineWait) leave(active time.Duration) { w.total += active - w.enteredAt }
