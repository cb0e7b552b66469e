package heartbeat

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// abandonAfter is how long a stopping loop waits for a beat or an OnMiss
// function that ignores cancellation.
const abandonAfter = time.Second

// Loop calls a beat periodically until it stops. Create one with [Start].
type Loop struct {
	beat     func(context.Context) (time.Duration, error)
	onMiss   onMissOpt
	interval time.Duration
	deadline time.Duration

	cancel context.CancelCauseFunc // nil if the arguments were invalid
	done   chan struct{}
	end    sync.Once
	err    error // set before done is closed, never after
}

// Start starts a loop that calls beat every interval, beginning one interval
// from now. The loop stops if no beat succeeds within deadline. See the package
// comment for the exact timing.
//
// beat returns nil if the peer confirmed it. A success returned after the
// deadline does not revive the loop. An error marked by [Permanent] stops the
// loop. If next is positive, it overrides the interval before the next beat, or
// before the retry if err is not nil. A beat's context is canceled when the
// loop stops, and its Deadline is the loop's current deadline.
//
// When ctx is done, the loop stops with context.Cause(ctx) as its reason.
//
// Start does not block and always returns a Loop. If interval is not positive,
// deadline is less than interval, or ctx or beat is nil, the Loop has already
// stopped, with an [*ArgumentError] as its reason.
func Start(ctx context.Context, interval, deadline time.Duration, beat func(context.Context) (next time.Duration, err error), opts ...Opt) *Loop {
	l := &Loop{beat: beat, interval: interval, deadline: deadline, done: make(chan struct{})}
	for _, opt := range opts {
		if fn, ok := opt.(onMissOpt); ok {
			l.onMiss = fn
		}
	}
	if err := checkArguments(ctx, interval, deadline, beat); err != nil {
		l.err = err
		close(l.done)
		return l
	}
	ctx, l.cancel = context.WithCancelCause(ctx)
	go l.run(ctx)
	return l
}

func checkArguments(ctx context.Context, interval, deadline time.Duration, beat func(context.Context) (time.Duration, error)) error {
	switch {
	case ctx == nil:
		return &ArgumentError{"ctx", "is nil"}
	case interval <= 0:
		return &ArgumentError{"interval", "must be positive, got " + interval.String()}
	case deadline < interval:
		return &ArgumentError{"deadline", "of " + deadline.String() + " is less than the interval of " + interval.String()}
	case beat == nil:
		return &ArgumentError{"beat", "is nil"}
	}
	return nil
}

// Done returns a channel that is closed when the loop has stopped. After that,
// [Loop.Err] returns the reason, and neither the beat nor the OnMiss function
// is called again. A call that ignores its context may still be running,
// because the loop abandons it after one second. When it returns, its result is
// discarded and its goroutine exits.
func (l *Loop) Done() <-chan struct{} { return l.done }

// Err returns why the loop stopped: [ErrStopped], [ErrDeadline] (wrapped
// together with the last failure), an error that a beat marked as [Permanent],
// the cause of Start's context, or an [*ArgumentError]. Use errors.Is and
// errors.As. Err is nil until Done is closed, and does not change afterward.
func (l *Loop) Err() error {
	select {
	case <-l.done:
		return l.err
	default:
		return nil
	}
}

// Stop stops the loop, if it is running, and returns when Done is closed. It
// cancels the context of a running beat and waits up to one second for the beat
// to return; see [Loop.Done]. An interrupted beat may still have reached the
// peer.
//
// Stop may be called repeatedly and concurrently; each call waits. Do not call
// it from a beat or an OnMiss function: it would wait the full second for its
// own caller. To stop the loop from there, return a [Permanent] error or cancel
// the context passed to Start.
func (l *Loop) Stop() {
	if l.cancel == nil {
		return
	}
	l.cancel(ErrStopped)
	<-l.done
}

// finish stops the loop with reason. Only the first call has an effect.
func (l *Loop) finish(reason error) {
	l.end.Do(func() {
		l.err = reason
		l.cancel(reason)
		close(l.done)
	})
}

func (l *Loop) run(ctx context.Context) {
	// Start counts as a success.
	s := schedule{interval: l.interval, deadline: l.deadline}
	due := s.succeeded(time.Now(), 0)

	// run cannot stop the loop while it is blocked in a beat. The watchdog does so
	// instead, abandonAfter after the deadline passes or ctx is done.
	watchdog := time.AfterFunc(time.Until(s.expires.Add(abandonAfter)), func() { l.abandon(ctx) })
	defer watchdog.Stop()
	defer context.AfterFunc(ctx, func() { watchdog.Reset(abandonAfter) })()

	timer := time.NewTimer(time.Until(due))
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
		case <-timer.C:
		}
		sent := time.Now()
		if reason := s.stopReason(ctx, sent); reason != nil {
			l.finish(reason)
			return
		}

		next, err := l.callBeat(ctx, s.expires)
		now := time.Now()
		if reason := s.stopReason(ctx, now); reason != nil {
			l.finish(reason)
			return
		}
		switch {
		case err == nil:
			due = s.succeeded(sent, next)
			watchdog.Reset(time.Until(s.expires.Add(abandonAfter)))
		case isPermanent(err):
			l.finish(err)
			return
		default:
			due = s.failed(now, next, err)
			if l.onMiss != nil {
				l.onMiss(s.missed, s.left(now), err)
			}
		}
		timer.Reset(time.Until(due))
	}
}

// callBeat calls beat once, with expires as the context deadline. With a
// shorter timeout, the loop would fail against a peer that responds slowly but
// in time.
func (l *Loop) callBeat(ctx context.Context, expires time.Time) (time.Duration, error) {
	ctx, cancel := context.WithDeadlineCause(ctx, expires, ErrDeadline)
	defer cancel()
	return l.beat(ctx)
}

// abandon stops the loop while a beat or an OnMiss function is still running.
func (l *Loop) abandon(ctx context.Context) {
	reason := ErrDeadline
	if ctx.Err() != nil {
		reason = context.Cause(ctx)
	}
	l.finish(fmt.Errorf("%w; abandoned a call that ignores its context", reason))
}
