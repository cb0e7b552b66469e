// Package wait sleeps without outlasting a context, and computes the pauses between retries.
package wait

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Sleep waits for d or until ctx is done. It returns false if ctx is done.
func Sleep(ctx context.Context, d time.Duration) bool { return SleepUnlessClosed(ctx, d, nil) == nil }

// SleepUnlessClosed is Sleep for a caller whose client may be closed meanwhile. It returns the cause of
// ctx, or kgo.ErrClientClosed if closed has ended the wait.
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
		return kgo.ErrClientClosed
	}
	return context.Cause(ctx)
}
