package transport

import (
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// Connect opens the lane's connection to the coordinator of a transactional ID in the background,
// if the lane was never used. The first Initialize of a netclient would otherwise dial a seed,
// load the brokers and dial the coordinator once for its lookups, and then again for the lane.
//
// With Connect, the lane connects during the lookups of the coordinator, the version and the previous
// outcome. The first Initialize then takes eight round trips in sequence, where kgo takes seven.
//
// Errors are left to the requests that follow, and so is the coordinator's lookup.
func (l *Lane) Connect(id string) {
	lc := l.lazy
	if l.pool != nil {
		lc = l.pool.first()
	}
	if lc.discovered.Load() || !lc.connecting.CompareAndSwap(false, true) {
		return
	}
	c := l.c
	c.spawn(func() {
		if cl, err := c.lookup.lazy.client(); err == nil {
			c.lookup.lazy.discover(c.ctx, cl)
		}
	})
	c.spawn(func() {
		cl, err := lc.client()
		if err != nil {
			return
		}
		lc.discover(c.ctx, cl)
		node, ok := c.coordinators.txn.await(id)
		switch {
		case !ok || !lc.discovered.Load():
		case l.pool != nil:
			l.pool.connect(node)
		default:
			_ = wire.Connect(c.ctx, lc.broker(cl, node), wire.Track(request.Metadata()))
		}
	})
}

// await returns the coordinator of an ID if it is cached or being looked up. It starts no lookup.
func (cc *coordinatorCache) await(id string) (node int32, ok bool) {
	cc.mu.Lock()
	known, ok := cc.known[id]
	l := cc.pending[id]
	cc.mu.Unlock()
	if l == nil {
		return known.node, ok && !known.stale
	}
	select {
	case <-l.done:
		return l.node, l.err == nil
	case <-cc.c.Done():
		return -1, false
	}
}
