package heartbeat

import (
	"context"
	"fmt"
	"time"
)

// schedule computes when the next beat is due and when the deadline passes. It reads no
// clock.
type schedule struct {
	interval, deadline time.Duration

	expires time.Time     // when the loop stops unless a beat succeeds
	missed  int           // failures since the last success
	last    error         // the most recent failure
	retry   time.Duration // the longest wait in this series of failures
}

// succeeded records a beat that was called at sent and has succeeded, and
// returns when the next is due.
func (s *schedule) succeeded(sent time.Time, next time.Duration) time.Time {
	s.missed, s.last = 0, nil
	s.expires = sent.Add(s.deadline)
	return sent.Add(min(s.wait(next), s.deadline-s.deadline/3))
}

// failed records a beat that failed at now, before the deadline, and returns
// when to retry.
func (s *schedule) failed(now time.Time, next time.Duration, err error) time.Time {
	s.missed++
	s.last = err
	if s.missed == 1 {
		// The wait stays the same until a beat succeeds. Recomputing it from the time
		// left after each failure would make retries ever more frequent. It is
		// rounded up so that the third wait ends at the deadline rather than just
		// before it.
		s.retry = s.left(now)/3 + 1
	}
	at := now.Add(min(s.wait(next), s.retry))
	if at.After(s.expires) {
		return s.expires
	}
	return at
}

func (s *schedule) wait(next time.Duration) time.Duration {
	if next > 0 {
		return next
	}
	return s.interval
}

func (s *schedule) left(now time.Time) time.Duration { return s.expires.Sub(now) }

// stopReason returns why the loop must stop at now, or nil.
func (s *schedule) stopReason(ctx context.Context, now time.Time) error {
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case now.Before(s.expires):
		return nil
	case s.last != nil:
		// Include the underlying cause, such as a failed dial or a coordinator change.
		return fmt.Errorf("%w; last error: %w", ErrDeadline, s.last)
	}
	return ErrDeadline
}
