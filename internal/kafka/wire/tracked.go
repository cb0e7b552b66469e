package wire

import (
	"math"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Tracked is a request that records whether it has been written. Create one with [Track]
// for each attempt, and send it with kgo's Broker.Request. Client.Request does not work,
// because it routes requests by their Go type, which Tracked hides.
//
// Written and TooOld may be called at any time by any goroutine. The other
// methods are for the goroutine that builds the request, until it is sent.
type Tracked interface {
	kmsg.Request

	// CapVersion sets the highest version that may be written. It returns
	// its receiver.
	CapVersion(version int16) Tracked

	// RequireVersion sets the lowest version that may be written. If the
	// request has a NeededVersion, the higher of the two counts. If the client
	// chooses a lower one, AppendTo appends nothing, so that no broker can
	// apply the request (see the package comment). It returns its receiver.
	RequireVersion(version int16) Tracked

	// WriteOnce makes [Send] fail if a write fails. kgo would otherwise repeat it on a new
	// connection, and report nothing. It returns its receiver.
	WriteOnce() Tracked

	// GuardDial makes [Send] consult g before kgo opens a connection for the request. The client
	// must have a [GuardedDialer]. It returns its receiver.
	GuardDial(g DialGuard) Tracked

	// OnWritten sets a function that is called once, when Written becomes true. Any request
	// issued to the same broker afterward is ordered after this one. fn runs on that
	// broker's write goroutine and must not block. It is not called if the request fails
	// earlier or is TooOld. OnWritten returns its receiver.
	OnWritten(fn func()) Tracked

	// Written reports whether the client has encoded a body that a broker can
	// apply. If it is false when the request returns, no byte of the request
	// has left the process. If it is true, the broker may have applied the
	// request, whatever error it returned.
	Written() bool

	// TooOld reports that the client chose a version below the required one,
	// so that the request was not applied. It is false if Written is true.
	TooOld() bool

	// Unwrap returns the request that Track was given.
	Unwrap() kmsg.Request

	base() *tracked
}

// Track wraps req, which must not be nil. The client treats the result as it
// would treat req: same key, versions, bytes, responses, connection and timeouts.
//
// Two requests are exceptions, since kgo recognizes them by their Go type:
//
//   - Produce keeps its own Acks and TimeoutMillis, which a kgo client would overwrite with
//     its settings. A Produce with Acks 0 gets no response and must not be tracked.
//   - SyncGroup has the default timeout instead of that of the last JoinGroup.
func Track(req kmsg.Request) Tracked {
	var t Tracked
	if _, ok := timeoutOf(req); ok {
		t = new(timedTracked)
	} else {
		t = new(tracked)
	}
	*t.base() = tracked{req: req, self: t, highest: math.MaxInt16}
	return t
}

// timeoutOf returns req's broker-side timeout, which kgo adds to its own, or false if req
// has none. kgo gets the timeout from the TimeoutRequest interface or, for long-polling
// requests, from their Go types. It sends a TimeoutRequest on its connection for slow
// requests, except that long-polling requests have dedicated connections, selected by API
// key.
func timeoutOf(req kmsg.Request) (millis int32, ok bool) {
	switch req := req.(type) {
	case kmsg.TimeoutRequest:
		return req.Timeout(), true
	case *kmsg.FetchRequest:
		return req.MaxWaitMillis, true
	case *kmsg.ShareFetchRequest:
		return req.MaxWaitMillis, true
	case *kmsg.JoinGroupRequest:
		return req.RebalanceTimeoutMillis, true
	}
	return 0, false
}

// timedTracked is a tracked request with a timeout. If tracked itself had the
// method Timeout, kgo would send every request over the connection for slow ones,
// where it would wait behind those.
type timedTracked struct{ tracked }

// Timeout implements kmsg.TimeoutRequest.
func (t *timedTracked) Timeout() int32 {
	millis, _ := timeoutOf(t.req)
	return millis
}

type tracked struct {
	req  kmsg.Request
	self Tracked // what Track returned

	highest  int16       // the highest version to write; set by CapVersion
	required int16       // the lowest version to write; set by RequireVersion
	once     bool        // kgo must not repeat a failed write; set by WriteOnce
	guard    DialGuard   // consulted before kgo opens a connection; set by GuardDial
	ctx      sendContext // passed to kgo by Send

	onWritten func()
	written   atomic.Bool // kgo has encoded a body that a broker can apply
	tooOld    atomic.Bool // kgo has chosen a version below minVersion
}

func (t *tracked) base() *tracked { return t }

func (t *tracked) Unwrap() kmsg.Request        { return t.req }
func (t *tracked) Key() int16                  { return t.req.Key() }
func (t *tracked) GetVersion() int16           { return t.req.GetVersion() }
func (t *tracked) IsFlexible() bool            { return t.req.IsFlexible() }
func (t *tracked) ResponseKind() kmsg.Response { return t.req.ResponseKind() }
func (t *tracked) ReadFrom(src []byte) error   { return t.req.ReadFrom(src) }
func (t *tracked) Written() bool               { return t.written.Load() }
func (t *tracked) TooOld() bool                { return t.tooOld.Load() && !t.written.Load() }

func (t *tracked) CapVersion(version int16) Tracked {
	t.highest = version
	return t.self
}

func (t *tracked) RequireVersion(version int16) Tracked {
	t.required = version
	return t.self
}

func (t *tracked) WriteOnce() Tracked {
	t.once = true
	return t.self
}

func (t *tracked) GuardDial(g DialGuard) Tracked {
	t.guard = g
	return t.self
}

func (t *tracked) OnWritten(fn func()) Tracked {
	t.onWritten = fn
	return t.self
}

func (t *tracked) MaxVersion() int16 {
	return min(t.req.MaxVersion(), t.highest)
}

// minVersion returns the lowest version that may be written.
func (t *tracked) minVersion() int16 {
	if n, ok := t.req.(interface{ NeededVersion() int16 }); ok {
		return max(t.required, n.NeededVersion())
	}
	return t.required
}

func (t *tracked) SetVersion(version int16) {
	t.req.SetVersion(version)
	if t.checkVersion() || t.once && t.Written() {
		t.ctx.rejected.Store(true)
	}
}

// checkVersion reports whether the client has chosen too low a version, and records it
// for TooOld.
func (t *tracked) checkVersion() (tooOld bool) {
	tooOld = t.req.GetVersion() < t.minVersion()
	t.tooOld.Store(tooOld)
	return tooOld
}

func (t *tracked) AppendTo(dst []byte) []byte {
	if t.checkVersion() {
		return dst
	}
	dst = t.req.AppendTo(dst)
	if t.written.CompareAndSwap(false, true) && t.onWritten != nil {
		t.onWritten()
	}
	return dst
}
