package transport

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// coordinators caches transaction and group coordinators.
type coordinators struct {
	txn, group *coordinatorCache
}

// Coordinator types of FindCoordinator.
const (
	coordinatorGroup int8 = 0
	coordinatorTxn   int8 = 1
)

// maxKnown bounds the cache. A full cache is cleared, and IDs are looked up again in
// batches.
const maxKnown = 1 << 16

// coordinatorCache holds the coordinators of one type and the queue of pending lookups.
//
// One request is in flight at a time, and IDs queued in the meantime are batched into the
// next. Many sessions starting or losing their coordinator together therefore cost only a
// few requests. A caller's context never cancels a lookup, because others may be waiting
// for it.
type coordinatorCache struct {
	c    *Client
	kind int8 // coordinatorGroup or coordinatorTxn

	mu      sync.Mutex // guards what follows
	known   map[string]cachedCoordinator
	failed  map[string]error          // why the last lookup failed
	pending map[string]*pendingLookup // queued, or in a request
	queue   []string                  // IDs that wait for the next request
	sending bool                      // sendQueued is running
}

// subject returns the log key for this cache's IDs.
func (cc *coordinatorCache) subject() string {
	if cc.kind == coordinatorGroup {
		return "group"
	}
	return "transactional_id"
}

// cachedCoordinator is the result of an ID's last successful lookup.
type cachedCoordinator struct {
	node     int32
	stale    bool // needs a new lookup; node is only used to detect a move
	timedOut bool // node has not responded to a request in time
}

// pendingLookup is the lookup of one ID. node and err may be read once done is closed.
type pendingLookup struct {
	done chan struct{}
	node int32
	err  error
}

// lookupError describes a failed coordinator lookup.
type lookupError struct {
	class Class
	sent  bool // the request may have reached a broker
	err   error
}

func (e *lookupError) Error() string { return "looking up the coordinator: " + e.err.Error() }

func (e *lookupError) Unwrap() error { return e.err }

func newCoordinatorCache(c *Client, kind int8) *coordinatorCache {
	return &coordinatorCache{
		c:       c,
		kind:    kind,
		known:   make(map[string]cachedCoordinator),
		failed:  make(map[string]error),
		pending: make(map[string]*pendingLookup),
	}
}

// find returns the coordinator for an ID. It retries until a broker returns a coordinator
// or a non-retriable error, ctx is done, or the client is closed.
func (cc *coordinatorCache) find(ctx context.Context, id string) (int32, error) {
	cc.mu.Lock()
	p, ok := cc.known[id]
	cc.mu.Unlock()
	if ok && !p.stale {
		return p.node, nil
	}
	found, err := cc.findAll(ctx, []string{id})
	if err != nil {
		return -1, err
	}
	return found[id], nil
}

// findAll is like find for multiple IDs. On error, it also returns the coordinators found
// so far.
func (cc *coordinatorCache) findAll(ctx context.Context, ids []string) (map[string]int32, error) {
	found := make(map[string]int32, len(ids))
	var rejected []error
	retry := cc.c.newRetrier(keyFindCoordinator, "a coordinator")
	for {
		waits := cc.enqueue(ids, found)
		var again []string
		var last error
		sent := false
		for id, l := range waits {
			select {
			case <-l.done:
			case <-ctx.Done():
				return found, newContextError(ctx, retry.last)
			case <-cc.c.Done():
				return found, kgo.ErrClientClosed
			}
			var le *lookupError
			switch {
			case l.err == nil:
				found[id] = l.node
			case errors.As(l.err, &le) && le.class.Retries():
				again = append(again, id)
				last = l.err
				sent = sent || le.sent
			default:
				rejected = append(rejected, l.err)
			}
		}
		if len(again) == 0 {
			retry.wait.Over()
			return found, errors.Join(rejected...)
		}
		ids = again
		about := []any{cc.subject(), ids[0]}
		if len(ids) > 1 {
			about = append(about, "others", len(ids)-1)
		}
		if err := retry.backOff(ctx, -1, sent, last, about...); err != nil {
			return found, err
		}
	}
}

// enqueue adds the known coordinators to found. It queues a lookup for the other IDs, and
// returns those lookups.
func (cc *coordinatorCache) enqueue(ids []string, found map[string]int32) map[string]*pendingLookup {
	waits := make(map[string]*pendingLookup)
	cc.mu.Lock()
	defer cc.mu.Unlock()
	for _, id := range ids {
		if p, ok := cc.known[id]; ok && !p.stale {
			found[id] = p.node
			continue
		}
		waits[id] = cc.lookupLocked(id)
	}
	return waits
}

// lookupLocked returns the pending lookup of an ID, which it queues if there is none.
func (cc *coordinatorCache) lookupLocked(id string) *pendingLookup {
	l := cc.pending[id]
	if l == nil {
		l = &pendingLookup{done: make(chan struct{}), node: -1}
		cc.pending[id] = l
		cc.queue = append(cc.queue, id)
	}
	if len(cc.queue) > 0 && !cc.sending {
		// If the client is closed, nothing runs, and findAll returns because of Done.
		cc.sending = cc.c.spawn(cc.sendQueued)
	}
	return l
}

// dequeue returns the IDs for the next request, or none if sendQueued should exit.
func (cc *coordinatorCache) dequeue() []string {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	n := min(len(cc.queue), maxLookups)
	ids := cc.queue[:n:n]
	cc.queue = cc.queue[n:]
	cc.sending = n > 0
	return ids
}

// finish completes the lookup of an ID with a node or an error.
func (cc *coordinatorCache) finish(id string, node int32, err error) {
	cc.mu.Lock()
	l := cc.pending[id]
	delete(cc.pending, id)
	var from int32 = -1
	moved := false
	if err != nil {
		if len(cc.failed) >= maxKnown {
			clear(cc.failed)
		}
		cc.failed[id] = err
	} else {
		delete(cc.failed, id)
		from, moved = cc.storeLocked(id, node)
	}
	cc.mu.Unlock()
	if moved && cc.kind == coordinatorTxn {
		cc.c.reportMove(id, from, node)
	}
	if l != nil {
		l.node = node
		l.err = err
		close(l.done)
	}
}

// storeLocked caches the coordinator of an ID, and reports whether it has moved from another node.
func (cc *coordinatorCache) storeLocked(id string, node int32) (from int32, moved bool) {
	was, known := cc.known[id]
	moved = known && was.node != node
	switch {
	case moved && was.timedOut:
		cc.forgetAllLocked(was.node)
	case !known && len(cc.known) >= maxKnown:
		clear(cc.known)
	}
	cc.known[id] = cachedCoordinator{node: node}
	return was.node, moved
}

// forget marks an ID's cached coordinator as stale if it is still node. The next lookup
// uses a different broker, because the previous one may keep reporting the old coordinator
// for a long time.
func (cc *coordinatorCache) forget(id string, node int32) {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	if p, ok := cc.known[id]; ok && p.node == node && !p.stale {
		p.stale = true
		cc.known[id] = p
		cc.c.lookup.lazy.nextBroker()
	}
}

// doubtAfterTimeout looks up the coordinator of t again if a request to it, node, has timed out. Otherwise
// callers whose deadline comes before the read timeout would never leave a frozen coordinator.
func (c *Client) doubtAfterTimeout(ctx context.Context, t Target, node int32, err error) {
	timedOut := errors.Is(ctx.Err(), context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
	if !timedOut {
		return
	}
	switch t.kind {
	case targetTxn:
		c.coordinators.txn.doubt(t.id, node)
	case targetGroup:
		c.coordinators.group.doubt(t.id, node)
	}
}

// doubt starts a lookup of an ID whose coordinator, node, may be frozen. Unlike after forget, calls do not
// wait for it: the broker may work, and the lookup may be queued behind the request that got no response.
func (cc *coordinatorCache) doubt(id string, node int32) {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	if p, ok := cc.known[id]; ok && p.node == node {
		p.timedOut = true
		cc.known[id] = p
		cc.lookupLocked(id)
	}
}

// forgetAllLocked marks every ID of a coordinator as stale, so that they do not each wait for a timeout there.
func (cc *coordinatorCache) forgetAllLocked(node int32) {
	for id, p := range cc.known {
		if p.node == node {
			cc.known[id] = cachedCoordinator{node: node, stale: true}
		}
	}
}

// Coordinators looks up the transaction coordinators of many IDs in batches. It retries
// until all are found, ctx is done, or the broker rejects some. On error, it also returns
// the coordinators found so far.
func (c *Client) Coordinators(ctx context.Context, ids []string) (map[string]int32, error) {
	return c.coordinators.txn.findAll(ctx, ids)
}

// GroupCoordinatorErr returns the error, if any, from the last lookup of a group's
// coordinator.
func (c *Client) GroupCoordinatorErr(group string) error {
	cc := c.coordinators.group
	cc.mu.Lock()
	defer cc.mu.Unlock()
	return cc.failed[group]
}

// blockingError returns the error of an ID's last lookup if requests have to wait for the next one. A lookup that only
// doubt has started blocks nothing, and no later one may follow to clear its error.
func (cc *coordinatorCache) blockingError(id string) error {
	cc.mu.Lock()
	defer cc.mu.Unlock()
	if p, ok := cc.known[id]; ok && !p.stale {
		return nil
	}
	return cc.failed[id]
}

// reportMove logs a transaction coordinator change and calls the user's hooks.
func (c *Client) reportMove(id string, from, to int32) {
	c.log.Log(kgo.LogLevelInfo, "transaction coordinator moved", "transactional_id", id, "from", from, "to", to)
	if c.opts.OnCoordinatorChange != nil {
		c.EachHook(func(h kgo.Hook) { c.opts.OnCoordinatorChange(h, id, from, to) })
	}
}

// errNoCoordinator returns the error for a response that has no node for an ID.
func errNoCoordinator(id string) error {
	return &lookupError{ClassRetriable, true, fmt.Errorf("the response has no coordinator for %q: %w", id, kerr.CoordinatorNotAvailable)}
}
