package wait

import (
	"context"
	"fmt"
	"time"
)

// Every Close method in this module has these timeouts.
const (
	closeLimit = 10 * time.Second
	closeGrace = 2 * time.Second // if the caller's context is already done
)

// CloseContext returns the context for the cleanup done by Close(ctx). It is canceled when ctx
// is, or after 10 s.
//
// If ctx is already done, the cleanup still gets 2 s. Otherwise, at shutdown, SIGTERM would
// cancel main's context, the deferred Close(ctx) would send no abort, and readers would
// block on the open transaction until it timed out.
func CloseContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Err() != nil {
		cause := fmt.Errorf("%w before Close, which timed out after a grace period of %v", context.Cause(ctx), closeGrace)
		return context.WithTimeoutCause(context.WithoutCancel(ctx), closeGrace, cause)
	}
	return context.WithTimeout(ctx, closeLimit)
}
