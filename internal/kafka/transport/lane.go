package transport

import (
	"context"
	"hash/fnv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// Lane sends requests to coordinators, lookups, or those of one consumer's share sessions. Its
// requests to a broker arrive in order. It is safe for concurrent use.
//
// It is either one kgo client, with one connection to each broker that it sends to, or takes
// a client from a [lanePool] for each request.
type Lane struct {
	c      *Client
	lazy   *lazyClient // the lane's own client; nil if it uses a pool
	pool   *lanePool   // nil if the lane has its own client
	sender sender      // identifies the lane's requests in the pool
	limit  int         // number of the pool's lanes that it may choose from
}

func (c *Client) newLane() *Lane { return &Lane{c: c, lazy: newLazyClient(c)} }

// acquire returns the kgo client for the next request to node, even if it fails.
func (l *Lane) acquire(ctx context.Context, node int32) (*lazyClient, lease, error) {
	unpooled := lease{route: route{node: node}}
	switch {
	case l.pool == nil:
		return l.lazy, unpooled, nil
	case node < 0:
		return l.pool.first(), unpooled, nil
	}
	return l.pool.acquire(ctx, route{l.sender, node}, l.limit)
}

// release ends the lease that acquire returned. On a lane without a pool, it also reports a connection
// that could not be opened. A pool reports those itself.
func (l *Lane) release(held lease, how ending) {
	held.release(how)
	if how == refused && l.pool == nil {
		l.c.noteRefusal(held.route.node)
	}
}

// guard keeps kgo from dialing for req if its connection is a pool's.
func (l lease) guard(req wire.Tracked) {
	if l.conn != nil {
		req.GuardDial(l.conn)
	}
}

// done returns a channel that is closed when the lane is closed.
func (l *Lane) done() <-chan struct{} {
	if l.pool == nil {
		return l.lazy.done
	}
	return l.c.Done()
}

func (l *Lane) isClosed() bool {
	select {
	case <-l.done():
		return true
	default:
		return false
	}
}

// Lane returns a coordinator lane for a sender without a transactional ID. Fixed lanes are
// chosen round-robin.
func (c *Client) Lane() *Lane {
	n := c.nextLane.Add(1) - 1
	if c.pool != nil {
		return &Lane{c: c, pool: c.pool, sender: sender{serial: n}, limit: MaxLanes}
	}
	return c.lanes[n%uint32(len(c.lanes))]
}

// LaneOf returns the coordinator lane of a transactional ID. With fixed lanes, the hash evenly
// distributes IDs that differ only in a numeric suffix.
func (c *Client) LaneOf(id string) *Lane { return c.laneOf(id, MaxLanes) }

// laneOf is LaneOf, but opens connections only on a pool's first limit lanes.
func (c *Client) laneOf(id string, limit int) *Lane {
	if c.pool != nil {
		return &Lane{c: c, pool: c.pool, sender: sender{id: id}, limit: limit}
	}
	h := fnv.New32a()
	_, _ = h.Write([]byte(id))
	return c.lanes[h.Sum32()%uint32(len(c.lanes))]
}

// Lookup returns the lookup lane, for requests that brokers serve from memory and that need no order.
func (c *Client) Lookup() *Lane { return c.lookup }

// OwnLane creates a dedicated coordinator lane. The returned function closes it and is
// idempotent. Calls on a closed lane fail with kgo.ErrClientClosed. Closing the client also
// closes the lane.
func (c *Client) OwnLane() (l *Lane, closeLane func()) {
	l = c.newLane()
	return l, l.lazy.close
}

// shareIdle keeps a share consumer's connections open: when the connection that created a
// share session closes, the broker drops the session and releases its records. Brokers
// close idle connections after ten minutes by default (connections.max.idle.ms). This value
// is the maximum that kgo allows.
const shareIdle = 15 * time.Minute

// ShareLane is like OwnLane, for the share sessions of one consumer.
func (c *Client) ShareLane() (l *Lane, closeLane func()) {
	l = &Lane{c: c, lazy: newLazyClient(c, kgo.ConnIdleTimeout(shareIdle))}
	return l, l.lazy.close
}

// Do sends call and retries until it gets a definitive response, ctx is done, or the client
// or lane is closed. There is no attempt limit. A request that was sent before ctx was
// canceled may still be applied; see [Result].
func (l *Lane) Do(ctx context.Context, call Call) Result {
	r := run{l: l, call: call, res: Result{Version: -1, Node: -1}, wait: NewWaitLog(l.c.log, "a request to succeed")}
	for r.attempt(ctx) {
	}
	wasRetried := r.lastErr != nil
	if wasRetried && call.Target.isTxnCoordinator() {
		l.c.obstacles.retries.remove(call.Target.id)
	}
	return r.res
}

// resolve returns the current node for t, or -1 for any broker.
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
// request of lc goes to another broker.
func (c *Client) forget(lc *lazyClient, t Target, node int32) {
	switch t.kind {
	case targetTxn, targetTxnConfirmed:
		c.coordinators.txn.forget(t.id, node)
	case targetGroup:
		c.coordinators.group.forget(t.id, node)
	case targetAny:
		lc.nextBroker()
	}
}

// Forget makes the next call look up the coordinator of t again, if the cached one is still
// node.
func (c *Client) Forget(t Target, node int32) { c.forget(c.lookup.lazy, t, node) }

// Retried calls NoteRetry and ReportRetry.
func (c *Client) Retried(r Retry) {
	c.NoteRetry(r)
	c.ReportRetry(r)
}

// ReportRetry logs a failed attempt that will be retried and calls the user's hooks.
func (c *Client) ReportRetry(r Retry) {
	c.log.Log(kgo.LogLevelDebug, "retrying request",
		"request", c.keyName(r.Key), "broker", r.Node, "attempt", r.Attempt,
		"backoff", r.Backoff, "maybe_sent", r.MaybeSent, "err", r.Err)
	if c.opts.OnRetry != nil {
		c.EachHook(func(h kgo.Hook) { c.opts.OnRetry(h, r) })
	}
}
