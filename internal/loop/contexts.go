package loop

import (
	"context"
	"errors"
	"time"
)

// Contexts bound a member's shutdown. When it is told to stop, Ctx ends, and then one after the
// other the contexts for what is still to do.
type Contexts struct {
	Ctx        context.Context // also ends when the member has failed for good
	WorkCtx    context.Context // for the application, until StopTimeout is over
	CommitCtx  context.Context // for committing what it has done by then
	cleanUpCtx context.Context // for aborting and releasing the rest

	stop func() // ends Ctx
	ends [3]func()
}

const (
	// cleanUpLimit is how long it may take to abort and release what is left after
	// StopTimeout.
	cleanUpLimit = 5 * time.Second
	// commitLimit is the part of it for committing what the application has done by then.
	commitLimit = 3 * time.Second
)

// errStopped is the cause of the contexts that end after StopTimeout.
var errStopped = errors.New("stop timeout exceeded")

func newContexts(stop context.Context, timeout time.Duration) (c Contexts) {
	c.Ctx, c.stop = context.WithCancel(stop)
	c.WorkCtx, c.ends[0] = delayed(stop, timeout)
	c.CommitCtx, c.ends[1] = delayed(c.WorkCtx, commitLimit)
	c.cleanUpCtx, c.ends[2] = delayed(c.WorkCtx, cleanUpLimit)
	return c
}

// EndContexts ends all of them now.
func (c *Contexts) EndContexts() {
	c.stop()
	for _, end := range c.ends {
		end()
	}
}

// cleanUp returns the context for one step of cleaning up.
func (c *Contexts) cleanUp() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.cleanUpCtx, cleanUpLimit)
}

// delayed returns a context that ends d after ctx.
func delayed(ctx context.Context, d time.Duration) (context.Context, func()) {
	later, end := context.WithCancelCause(context.WithoutCancel(ctx))
	unhook := context.AfterFunc(ctx, func() {
		t := time.AfterFunc(d, func() { end(errStopped) })
		context.AfterFunc(later, func() { t.Stop() })
	})
	return later, func() {
		unhook()
		end(nil)
	}
}

// EndedBy reports whether err says that ctx has ended.
func EndedBy(ctx context.Context, err error) bool {
	return ctx.Err() != nil && isAny(err, ctx.Err(), context.Cause(ctx))
}
