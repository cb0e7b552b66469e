package wait

import (
	"context"
	"time"
)

// Backoff is a schedule of pauses between attempts. It has no state and no jitter: the caller counts
// its consecutive failures, starting at 1.
type Backoff func(failures int) time.Duration

// After returns the pause after a number of consecutive failures.
func (b Backoff) After(failures int) time.Duration { return b(failures) }

// Sleep waits for the pause after a number of consecutive failures. It returns false if ctx is done.
func (b Backoff) Sleep(ctx context.Context, failures int) bool { return Sleep(ctx, b(failures)) }

// maxDoublings keeps a pause from overflowing during a long outage.
const maxDoublings = 20

// Doubling pauses for first, 2*first, 4*first and so on, up to limit.
func Doubling(first, limit time.Duration) Backoff {
	return func(failures int) time.Duration { return min(first<<min(failures, maxDoublings+1)/2, limit) }
}

// DefaultFirst is the first pause of [UpTo].
const DefaultFirst = 100 * time.Millisecond

// UpTo is the usual backoff after a broker, a database or a sink has failed. It doubles from
// [DefaultFirst] up to limit.
func UpTo(limit time.Duration) Backoff { return Doubling(DefaultFirst, limit) }

// Linear pauses for step, 2*step, 3*step and so on, up to limit.
func Linear(step, limit time.Duration) Backoff {
	return func(failures int) time.Duration { return min(time.Duration(failures)*step, limit) }
}

// Steps takes each pause in turn, and then repeats the last.
func Steps(pauses ...time.Duration) Backoff {
	return func(failures int) time.Duration { return pauses[min(failures, len(pauses))-1] }
}
