// Package closing defines the timeout shared by every Close method in this module.
package closing

import (
	"context"
	"fmt"
	"time"
)

const (
	limit       = 10 * time.Second
	gracePeriod = 2 * time.Second // if the caller's context is already done
)

// Context returns the context for the cleanup done by Close(ctx). It is canceled when ctx
// is, or after 10 s.
//
// If ctx is already done, the cleanup still gets 2 s. Otherwise, at shutdown, SIGTERM would
// cancel main's context, the deferred Close(ctx) would send no abort, and readers would
// block on the open transaction until it timed out.
func Context(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Err() != nil {
		cause := fmt.Errorf("%w before Close, which timed out after a grace period of %v", context.Cause(ctx), gracePeriod)
		return context.WithTimeoutCause(context.WithoutCancel(ctx), gracePeriod, cause)
	}
	return context.WithTimeout(ctx, limit)
}
