package transport

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Lane is one kgo client for requests to coordinators, for look-ups, or for the share
// sessions of one consumer. It has one connection to each broker that it sends to. It is
// safe for concurrent use.
type Lane struct {
	c      *Client
	lazy   *lazyClient
	shared rounds[sharedKey, exchange]
}

func (c *Client) newLane() *Lane { return &Lane{c: c, lazy: newLazyClient(c)} }

// Lane returns a coordinator lane, the next one at each call. A session keeps its lane, so
// that its requests arrive in order.
func (c *Client) Lane() *Lane {
	return c.lanes[(c.nextLane.Add(1)-1)%uint32(len(c.lanes))]
}

// Lookup returns the look-up lane, for read-only requests.
func (c *Client) Lookup() *Lane { return c.lookup }

// OwnLane makes a coordinator lane that nobody else uses. The returned function closes it and
// may be called more than once. Calls on a closed lane fail with kgo.ErrClientClosed. Close of
// the client closes the lane too.
func (c *Client) OwnLane() (l *Lane, closeLane func()) {
	l = c.newLane()
	return l, l.lazy.close
}

// shareIdle keeps a share consumer's connections open: when the connection that made a share
// session ends, the broker forgets the session and releases its records. A broker ends an idle
// connection after ten minutes by default (connections.max.idle.ms), and kgo allows no more
// than this.
const shareIdle = 15 * time.Minute

// ShareLane is like OwnLane, for the share sessions of one consumer.
func (c *Client) ShareLane() (l *Lane, closeLane func()) {
	l = &Lane{c: c, lazy: newLazyClient(c, kgo.ConnIdleTimeout(shareIdle))}
	return l, l.lazy.close
}

// Do sends call, and repeats it until an answer decides, ctx ends, or the client or the lane
// is closed. Attempts are not counted. When ctx ends, Do returns, but a request that was sent
// may still be applied: see [Result].
func (l *Lane) Do(ctx context.Context, call Call) Result {
	r := run{l: l, call: call, res: Result{Version: -1, Node: -1}, wait: NewWaitLog(l.c.log, "a request to succeed")}
	for r.attempt(ctx) {
	}
	return r.res
}

// resolve returns the node that t stands for now, or -1 for any.
func (l *Lane) resolve(ctx context.Context, t Target) (int32, error) {
	switch t.kind {
	case targetTxn:
		return l.c.coordinators.txn.find(ctx, t.id)
	case targetTxnConfirmed:
		return l.c.confirmCoordinator(ctx, t.id)
	case targetGroup:
		return l.c.coordinators.group.find(ctx, t.id)
	case targetNode:
		return t.node, nil
	}
	return -1, nil
}

// forget drops the cached coordinator of t if it is still node. If t is AnyNode, the next
// request goes to another broker.
func (l *Lane) forget(t Target, node int32) {
	switch t.kind {
	case targetTxn, targetTxnConfirmed:
		l.c.coordinators.txn.forget(t.id, node)
	case targetGroup:
		l.c.coordinators.group.forget(t.id, node)
	case targetAny:
		l.lazy.nextBroker()
	}
}

// Forget makes the next call look up the coordinator of t again, if the cached one is still
// node.
func (c *Client) Forget(t Target, node int32) { c.lookup.forget(t, node) }

// Retried logs a failed attempt that will be repeated, and calls the user's hooks.
func (c *Client) Retried(r Retry) {
	c.log.Log(kgo.LogLevelDebug, "retrying request",
		"request", c.keyName(r.Key), "broker", r.Node, "attempt", r.Attempt,
		"backoff", r.Backoff, "maybe_sent", r.MaybeSent, "err", r.Err)
	if c.opts.OnRetry != nil {
		c.EachHook(func(h kgo.Hook) { c.opts.OnRetry(h, r) })
	}
}
