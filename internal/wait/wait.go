// Package wait sleeps without outlasting a context, computes the pauses between retries, limits
// how long a Close method waits, and measures ages across a suspension of the machine.
//
// It imports only the standard library, because internal/loop/scheduler must not depend on kgo.
package wait

import (
	"context"
	"errors"
	"time"
)

// ErrClosed is returned by [SleepUnlessClosed]. A caller that passes it on to users must replace it
// with kgo.ErrClientClosed.
var ErrClosed = errors.New("closed during a wait")

// Sleep waits for d or until ctx is done. It returns false if ctx is done.
func Sleep(ctx context.Context, d time.Duration) bool { return SleepUnlessClosed(ctx, d, nil) == nil }

// SleepUnlessClosed is Sleep for a caller whose client may be closed meanwhile. It returns the cause of
// ctx, or [ErrClosed] if closed has ended the wait.
func SleepUnlessClosed(ctx context.Context, d time.Duration, closed <-chan struct{}) error {
	if ctx.Err() != nil || d <= 0 {
		return context.Cause(ctx)
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	case <-closed:
		return ErrClosed
	}
	return context.Cause(ctx)
}
