package member

import (
	"context"
	"errors"
	"time"
)

// Contexts bound a member's shutdown. They are canceled in this order.
type Contexts struct {
	// Run is canceled when the member is told to stop, or has failed permanently.
	Run context.Context
	// Work is for the application, and is canceled StopTimeout after Run.
	Work context.Context
	// Commit is for committing what the application has finished, and is canceled commitLimit after Work.
	Commit context.Context
	// cleanup is for aborting and releasing the rest, and is canceled cleanupLimit after Work.
	cleanup context.Context

	stop    context.CancelFunc // cancels Run
	cancels [3]func()          // cancel Work, Commit and cleanup without their delays
}

const (
	// cleanupLimit is how long it may take to abort and release what is left after StopTimeout.
	cleanupLimit = 5 * time.Second
	// commitLimit is the part of cleanupLimit for committing what the application has finished.
	commitLimit = 3 * time.Second
)

var errStopTimeout = errors.New("stop timeout exceeded")

// NewContexts returns the contexts of a member that runs until stop is done. Call Cancel afterward.
func NewContexts(stop context.Context, stopTimeout time.Duration) *Contexts {
	c := new(Contexts)
	c.Run, c.stop = context.WithCancel(stop)
	c.Work, c.cancels[0] = delayed(c.Run, stopTimeout)
	c.Commit, c.cancels[1] = delayed(c.Work, commitLimit)
	c.cleanup, c.cancels[2] = delayed(c.Work, cleanupLimit)
	return c
}

// Cancel cancels all contexts immediately.
func (c *Contexts) Cancel() {
	for _, cancel := range c.cancels {
		cancel()
	}
	c.stop()
}

// Cleanup returns the context for one step of aborting, releasing or closing.
func (c *Contexts) Cleanup() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.cleanup, cleanupLimit)
}

// delayed returns a context that is canceled d after ctx.
func delayed(ctx context.Context, d time.Duration) (context.Context, func()) {
	later, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	unhook := context.AfterFunc(ctx, func() {
		t := time.AfterFunc(d, func() { cancel(errStopTimeout) })
		context.AfterFunc(later, func() { t.Stop() })
	})
	return later, func() {
		unhook()
		cancel(nil)
	}
}

// WithValues returns a context with the deadline and cancellation of ctx, whose values are those of
// both. If both have a key, values wins. values may be nil, as a record's Context is without hooks.
func WithValues(ctx, values context.Context) context.Context {
	if values == nil {
		return ctx
	}
	// Without WithoutCancel, context.Cause would find the cause of values.
	return &withValues{ctx, context.WithoutCancel(values)}
}

type withValues struct {
	context.Context

	values context.Context
}

func (c *withValues) Value(key any) any {
	if v := c.values.Value(key); v != nil {
		return v
	}
	return c.Context.Value(key)
}

// IsCanceled reports whether err says that ctx is done.
func IsCanceled(ctx context.Context, err error) bool {
	return ctx.Err() != nil && IsAny(err, ctx.Err(), context.Cause(ctx))
}

// StoppedAtStart reports whether a member could not start only because it was told to stop. The error may then be
// that of the last attempt before the stop, such as a refused connection, which the member would have retried.
func StoppedAtStart(run context.Context, err error) bool {
	if IsCanceled(run, err) {
		return true
	}
	return run.Err() != nil && !IsPermanent(err)
}

// Canceled is a context that is already done.
var Canceled = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()
