package wire

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// VersionError says that broker and client agree only on a version that cannot
// carry what the request says. Nothing was applied. It unwraps to
// kerr.UnsupportedVersion.
type VersionError struct {
	Key     int16
	Version int16 // what broker and client agreed on
	Needed  int16 // the lowest that will do
}

// Error names the request and both versions.
func (e *VersionError) Error() string {
	return fmt.Sprintf("%s (key %d) needs version %d, but broker and client agree on %d", kmsg.NameForKey(e.Key), e.Key, e.Needed, e.Version)
}

// Unwrap returns kerr.UnsupportedVersion.
func (e *VersionError) Unwrap() error { return kerr.UnsupportedVersion }

// Send is like to.Request, where to is a broker of a kgo client. But if the
// version turns out too low, it sends nothing and returns a [*VersionError].
//
// If ctx ends first, t.Written says whether the request may have been applied.
func Send(ctx context.Context, to kmsg.Requestor, t Tracked) (kmsg.Response, error) {
	b := t.base()
	if b.minVersion() > 0 {
		b.ctx.Context = ctx //nolint:fatcontext // a Tracked is sent once
		ctx = &b.ctx
	}
	resp, err := to.Request(ctx, t)
	if t.TooOld() {
		return nil, &VersionError{Key: t.Key(), Version: t.GetVersion(), Needed: b.minVersion()}
	}
	return resp, err
}

// sendContext is the caller's context, which also counts as canceled once the version is
// refused. kgo looks at it between setting the version and writing, so nobody has to be
// woken. A context of context.WithCancel would have kgo watch it during each write and
// read, which costs a Produce more allocations than all the rest of it.
//
// A derived context would not see the refusal, so kgo must use this one itself
// (TestSendRefusesALowVersion).
type sendContext struct {
	context.Context
	refused atomic.Bool
}

var closedChan = make(chan struct{})

func init() { close(closedChan) }

func (c *sendContext) Done() <-chan struct{} {
	if c.refused.Load() {
		return closedChan
	}
	return c.Context.Done()
}

func (c *sendContext) Err() error {
	if c.refused.Load() {
		return context.Canceled
	}
	return c.Context.Err()
}
