package state

import (
	"cmp"
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/netclient"
)

// View holds the latest committed value of every key of a topic in memory. A record with a nil value deletes its key,
// and a record without a key is ignored. Create a view with [NewView], and call [View.Run]. Its methods are safe for
// concurrent use.
//
// A view applies each partition's records in order, but the partitions independently. So a reader may see only part
// of a transaction until the rest arrives. If a key is in several partitions, as after partitions were added, the
// view compares its last record in each, and takes the one with the latest timestamp.
type View[V any] struct {
	topic        string
	codec        Codec[V]
	tc           *transport.Client
	consumerOpts []kgo.Opt
	shared       shared
}

// NewView returns a view of a topic. It does no I/O.
//
// Once it has loaded, the view follows the topic with a kgo consumer, which has the netclient's settings and hooks.
// opts are further options for that consumer, such as kgo.FetchMaxWait or kgo.Rack. Those that choose what to read
// are rejected.
func NewView[V any](nc *netclient.Client, topic string, c Codec[V], opts ...kgo.Opt) (*View[V], error) {
	v := &View[V]{topic: topic, codec: c, tc: door.Of(nc)}
	var err error
	switch {
	case v.tc == nil:
		err = errNoNetclient
	case c == nil:
		err = errNoCodec
	case !request.IsValidTopic(topic):
		err = errTopicName
	default:
		v.consumerOpts, err = followerOpts(nc, opts)
	}
	if err != nil {
		return nil, v.fail("new view", err)
	}
	v.shared.wake = make(chan struct{}, 1)
	return v, nil
}

// Run loads the topic and then follows it until ctx is canceled, when it returns nil. It may be called again after it
// has returned.
//
// Run waits out outages, which it shows in [View.Status] and the log. If the topic is recreated or truncated, or the
// view was cut off for longer than the topic keeps tombstones, Run loads the topic again. Readers get the old contents
// until that is done.
//
// Run returns an error if the netclient is closed. Before the first load, it also does if the topic does not exist or
// the brokers reject the view, as for a missing READ ACL.
func (v *View[V]) Run(ctx context.Context) error {
	if v.tc == nil {
		return v.fail("run", errNotCreated)
	}
	hasStarted := v.shared.start()
	if !hasStarted {
		return v.fail("run", ErrRunning)
	}
	transport.CallHooks(v.tc, func(h HookRun) { h.OnViewStart(v) })
	l := &loader{tc: v.tc, topic: v.topic, consumerOpts: v.consumerOpts, shared: &v.shared}
	err := l.run(ctx)
	// After stop, another Run may begin, and a hook would take this call for the end of that one.
	transport.CallHooks(v.tc, func(h HookRun) { h.OnViewStop(v, v.fail("run", err)) })
	v.shared.stop(err)
	return v.fail("run", err)
}

var errNotCreated = invalidf("the View was not created by NewView")

// Get returns the value of a key, and whether it has one. The value shares no memory with the view. If the codec
// rejects it, the error wraps a [*DecodeError].
//
// Get waits for the first load: until the view has every record that was committed before Run began. It fails if ctx
// is done first, or with [ErrStopped] if Run returns first. Afterward it never blocks. It then returns what the view
// has, also during an outage and after Run has returned.
func (v *View[V]) Get(ctx context.Context, key []byte) (V, bool, error) {
	var none V
	c, err := v.loaded(ctx)
	if err != nil {
		return none, false, v.fail("get", err)
	}
	e, ok := c.get(key)
	if !ok {
		return none, false, nil
	}
	value, err := decode(v.codec, e)
	if err != nil {
		return none, false, v.fail("get", err)
	}
	return value, true, nil
}

// Range calls f for each key and its value, in no particular order, until f returns false. It waits for the first
// load as [View.Get] does, and then visits the contents as they are at that moment. f may keep its arguments, take
// any time and call the view's methods.
//
// Range skips the values that the codec rejects, and finally returns the [*DecodeError] of one of them. It stops with
// an error if ctx is done.
func (v *View[V]) Range(ctx context.Context, f func(key []byte, value V) bool) error {
	if f == nil {
		return v.fail("range", invalidf("the function is nil"))
	}
	c, err := v.loaded(ctx)
	if err != nil {
		return v.fail("range", err)
	}
	var undecodable error
	for _, e := range c.all() {
		if ctx.Err() != nil {
			return v.fail("range", context.Cause(ctx))
		}
		value, err := decode(v.codec, e)
		if err != nil {
			undecodable = cmp.Or(undecodable, err)
			continue
		}
		wantsMore := f([]byte(e.Key()), value)
		if !wantsMore {
			break
		}
	}
	return v.fail("range", undecodable)
}

// Sync waits until the view has every record that was committed before the call, also in partitions that were just
// added. Use it to read your own writes. Concurrent calls share their requests.
//
// A committed record is hidden until all transactions that began before it in its partition have ended, so Sync also
// waits for those. It fails if ctx is done first, or with [ErrStopped] if Run has returned.
func (v *View[V]) Sync(ctx context.Context) error {
	if v.tc == nil {
		return v.fail("sync", errNotCreated)
	}
	number := v.shared.requestGoal()
	return v.fail("sync", v.shared.await(ctx, number))
}

// Topic returns the topic that the view reads.
func (v *View[V]) Topic() string { return v.topic }

// Status returns the current state. It sends no request.
func (v *View[V]) Status() ViewStatus {
	st := v.shared.status()
	st.Err = v.fail("run", st.Err)
	return st
}

// loaded returns the contents that readers see. It waits for the first load.
func (v *View[V]) loaded(ctx context.Context) (*contents, error) {
	if c := v.shared.contents.Load(); c != nil {
		return c, nil
	}
	if v.tc == nil {
		return nil, errNotCreated
	}
	if err := v.shared.await(ctx, firstGoal); err != nil {
		return nil, fmt.Errorf("waiting for the first load: %w", err)
	}
	return v.shared.contents.Load(), nil
}

// fail wraps an error, unless it is nil.
func (v *View[V]) fail(op string, err error) error {
	if err == nil {
		return nil
	}
	return &Error{op, v.topic, err}
}
