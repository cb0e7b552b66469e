package wire

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// VersionError reports that the negotiated version cannot represent the request. Nothing
// was applied. It unwraps to kerr.UnsupportedVersion.
type VersionError struct {
	Key     int16
	Version int16 // the negotiated version
	Needed  int16 // the minimum version
}

// Error names the request and both versions.
func (e *VersionError) Error() string {
	return fmt.Sprintf("%s (key %d) needs version %d, but the negotiated version is %d", kmsg.NameForKey(e.Key), e.Key, e.Needed, e.Version)
}

// Unwrap returns kerr.UnsupportedVersion.
func (e *VersionError) Unwrap() error { return kerr.UnsupportedVersion }

// Send is like to.Request, where to is a broker of a kgo client, except that it sends
// nothing and returns a [*VersionError] if the negotiated version is too low.
//
// If ctx is canceled first, t.Written reports whether the request may have been applied.
func Send(ctx context.Context, to kmsg.Requestor, t Tracked) (kmsg.Response, error) {
	b := t.base()
	mayRejectWrite := b.minVersion() > 0 || b.once
	mayRejectDial := b.guard != nil
	if mayRejectWrite || mayRejectDial { // both work through the context that kgo is given
		b.ctx.Context = ctx //nolint:fatcontext // replaces the context, and does not nest it
		b.ctx.request = b
		ctx = &b.ctx
	}
	resp, err := to.Request(ctx, t)
	if t.TooOld() {
		return nil, &VersionError{Key: t.Key(), Version: t.GetVersion(), Needed: b.minVersion()}
	}
	wasSecondWriteRejected := b.once && b.ctx.rejected.Load()
	if wasSecondWriteRejected {
		return nil, errWriteFailed
	}
	return resp, err
}

var errWriteFailed = errors.New("the connection broke while the request was being written")

// sendContext wraps the caller's context and also reports cancellation once the version or a
// second write is rejected. kgo checks it between setting the version and writing, so no goroutine needs
// waking. With context.WithCancel, kgo would watch the context during each write and read,
// more than doubling the allocations of a Produce.
//
// A derived context would not see the rejection, so kgo must use this one directly
// (TestSendRejectsALowVersion).
type sendContext struct {
	context.Context
	request  *tracked    // where GuardedDialer finds the guard
	rejected atomic.Bool // kgo must not write the request
}

var closedChan = make(chan struct{})

func init() { close(closedChan) }

func (c *sendContext) Done() <-chan struct{} {
	if c.rejected.Load() {
		return closedChan
	}
	return c.Context.Done()
}

func (c *sendContext) Err() error {
	if c.rejected.Load() {
		return context.Canceled
	}
	return c.Context.Err()
}
