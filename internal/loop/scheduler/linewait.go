package scheduler

import "time"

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

func (w *lineWait) enter(active time.Duration) { w.enteredAt = active }
func (w *lineWait) leave(active time.Duration) { w.total += active - w.enteredAt }
