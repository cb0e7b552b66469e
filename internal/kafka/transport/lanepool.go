package transport

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

const (
	// MaxLanes is how many lanes of one kind a client opens unless their number is set.
	MaxLanes = 64
	// firstLanes is how many of a pool's lanes, counted from the first, are never closed.
	firstLanes = 4
	// growthPause is how long a pool stops growing after a responsive broker has rejected a connection
	// or left it hanging.
	growthPause = 30 * time.Second
	// laneIdle is how long a lane stays open without a request.
	laneIdle = 30 * time.Second
	// laneMetadataAge is the maximum that kgo allows. For its periodic refresh, kgo opens a second
	// connection on a produce lane, and sends no Produce to that broker while it hangs. A lane needs
	// only the brokers' addresses, and reloads them when it fails to connect.
	laneMetadataAge = time.Hour
)

// lanePool holds lanes whose number follows the demand. A broker serves one request at a time per
// connection, so each request takes the first lane that has none in flight to its broker. The last
// lanes are thus the first to become idle, and are closed.
//
// A request only takes a connection on which the broker has responded; lanegrow.go opens them.
//
// The requests of one sender to one broker must arrive in order. They share a lane while any of them
// is in flight.
type lanePool struct {
	c *Client
	// key is that of a request for which kgo uses the same connection as for the pool's requests.
	key kmsg.Key
	// opener opens a connection. Tests replace it.
	opener func(*connAttempt) error

	mu       sync.Mutex // guards what follows, and the values that it points to
	lanes    []pooledLane
	brokers  map[int32]*brokerConns
	bindings map[route]binding
	// shrinker periodically closes idle lanes. It is nil while no lane beyond firstLanes is open.
	shrinker *time.Timer
	// limit, if not 0, replaces MaxLanes until growthPause has passed since limitedAt: see halve.
	limit     int
	limitedAt time.Time
}

// pooledLane is one lane of a lanePool.
type pooledLane struct {
	lazy     *lazyClient // nil while the lane is closed
	inFlight int         // number of requests and connection attempts, to all brokers
	lastUsed time.Time
	// keepUntil keeps the lane open after a request was abandoned on it, so that the sender's next
	// request can follow on the same connection.
	keepUntil time.Time
}

// brokerConns holds a pool's connections to one broker, and the requests that wait for one.
type brokerConns struct {
	pool       *lanePool
	node       int32
	addr       string    // address of the last connection that was opened
	conns      []*conn   // indexed by lane
	waiters    []*waiter // oldest first
	growAfter  time.Time // end of the pause that follows a failed attempt to open a connection
	lastFailed bool      // the last attempt to open a connection has failed
}

// conn is the connection of one lane to one broker.
type conn struct {
	to       *brokerConns
	lane     int // index in the pool's lanes
	state    connState
	inFlight int    // number of leases that have not been released
	leases   uint64 // number of leases ever granted
	// abandoned lists the routes whose callers stopped waiting for a request that may still arrive.
	abandoned []route
}

type connState uint8

const (
	connClosed  connState = iota
	connOpening           // has been opening for less than connectPatience
	connOverdue           // is still opening after connectPatience
	connInDoubt           // was ready when another connection to the broker broke
	connReady
)

func (c *conn) isReady() bool  { return c.state == connReady }
func (c *conn) isUsable() bool { return c.state == connReady || c.state == connInDoubt }

// waiter is a request that has no connection yet.
type waiter struct {
	route route
	limit int        // number of lanes on which connections may be opened for the request
	got   chan grant // buffered, so that the pool can send with its mutex held
}

// grant is what a request gets from the pool: a lane with a lease, or with a connection error.
type grant struct {
	lazy  *lazyClient
	lease lease
	err   error
}

// sender identifies requests that must stay in order: those of a transactional ID, or of one writer
// or consumer.
type sender struct {
	id     string // the transactional ID, if any
	serial uint32 // tells apart the senders that have no id
}

// route identifies the requests of one sender to one broker.
type route struct {
	sender
	node int32
}

// binding keeps a route on its connection.
type binding struct {
	conn     *conn
	inFlight int
	// abandoned, if not 0, is the connection's count of leases when a request was last abandoned.
	// That request is over once a later one is.
	abandoned uint64
}

// lease is the right to send one request on a lane. The zero lease needs no release.
type lease struct {
	conn   *conn
	route  route
	number uint64 // position among the leases of conn, starting at 1
}

// ending is what became of a leased request.
type ending uint8

const (
	withdrawn ending = iota // never sent, through no fault of the connection
	abandoned               // its caller has stopped waiting
	responded
	notConnected // never sent, because kgo had already closed the connection
	refused      // the connection could not be opened, although the broker may be up
	broken
)

// endingOf classifies the result of a request. written says whether the request was sent, and
// canceled whether its caller has stopped waiting.
func endingOf(err error, written, canceled bool) ending {
	switch {
	case err == nil:
		return responded
	case errors.Is(err, errNoProof):
		return withdrawn
	case canceled:
		return abandoned
	case written, errors.Is(err, syscall.ECONNREFUSED): // a broker at its limit does not refuse the dial
		return broken
	case errors.Is(err, errNotConnected):
		return notConnected
	case errors.Is(err, kerr.UnsupportedVersion):
		return withdrawn
	}
	return refused
}

func newLanePool(c *Client, key kmsg.Key) *lanePool {
	return &lanePool{
		c: c, key: key, opener: (*connAttempt).open,
		brokers: make(map[int32]*brokerConns), bindings: make(map[route]binding),
	}
}

// acquire returns the lane for the next request of a route, and opens connections for it on the
// first limit lanes only. If no connection to the broker works and none can be opened, it returns
// the error of the last attempt. The lane is never nil.
func (p *lanePool) acquire(ctx context.Context, r route, limit int) (*lazyClient, lease, error) {
	p.mu.Lock()
	to := p.broker(r.node)
	if c := to.choose(r, limit, to.waiters); c != nil {
		defer p.mu.Unlock()
		g := p.take(c, r)
		return g.lazy, g.lease, nil
	}
	w := &waiter{route: r, limit: limit, got: make(chan grant, 1)}
	to.waiters = append(to.waiters, w)
	p.mu.Unlock()

	var err error
	select {
	case g := <-w.got:
		return g.lazy, g.lease, g.err
	case <-ctx.Done():
		err = ctx.Err()
	case <-p.c.Done():
	}
	if p.c.ctx.Err() != nil {
		err = kgo.ErrClientClosed
	}
	p.mu.Lock()
	to.waiters = slices.DeleteFunc(to.waiters, func(other *waiter) bool { return other == w })
	p.mu.Unlock()
	// The pool may have granted a lease before the waiter was removed.
	select {
	case g := <-w.got:
		g.lease.release(withdrawn)
	default:
	}
	return p.first(), lease{}, err
}

// broker returns the pool's connections to node, and creates the entry if necessary.
func (p *lanePool) broker(node int32) *brokerConns {
	to := p.brokers[node]
	if to == nil {
		to = &brokerConns{pool: p, node: node}
		p.brokers[node] = to
	}
	return to
}

// take leases c to a route.
func (p *lanePool) take(c *conn, r route) grant {
	b := p.bindings[r]
	b.conn = c
	b.inFlight++
	p.bindings[r] = b
	c.inFlight++
	c.leases++
	lane := &p.lanes[c.lane]
	lane.inFlight++
	return grant{lazy: lane.lazy, lease: lease{c, r, c.leases}}
}

// first returns the lane that a request takes while no other is in flight.
func (p *lanePool) first() *lazyClient {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.open(0, anyNode).lazy
}

// allowed returns how many lanes the pool may use now. It clears a limit that has expired.
func (p *lanePool) allowed() int {
	if p.limit > 0 && time.Since(p.limitedAt) >= growthPause {
		p.limit = 0
	}
	return cmp.Or(p.limit, MaxLanes)
}

// choose returns the connection for a request, or nil if it should wait behind those ahead.
func (to *brokerConns) choose(r route, limit int, ahead []*waiter) *conn {
	p := to.pool
	if b, bound := p.bindings[r]; bound {
		if b.conn.isUsable() {
			return b.conn
		}
		if b.inFlight > 0 {
			return nil // kgo may yet send those on a new connection
		}
		p.unbindAbandoned(b.conn, b.conn.leases+1)
	}
	limit = min(limit, p.allowed())
	best := to.shortest(limit, (*conn).isReady)
	if best != nil && best.inFlight == 0 {
		return best
	}
	if best != nil && len(ahead) == 0 && to.areReady(limit) {
		return best // it is busy, but there is no other connection to wait for
	}
	usable := to.shortest(limit, (*conn).isUsable)
	if best != nil && usable.inFlight == 0 {
		return usable
	}
	if to.grow(r, limit, ahead) {
		return nil
	}
	return cmp.Or(best, usable)
}

// areReady reports whether the first n lanes are connected, so that none is left to open or wait for.
func (to *brokerConns) areReady(n int) bool {
	return len(to.conns) >= n && !slices.ContainsFunc(to.conns[:n], func(c *conn) bool { return !c.isReady() })
}

// shortest returns the first eligible connection with the shortest queue, or nil. It is beyond limit
// only if there is no other.
func (to *brokerConns) shortest(limit int, eligible func(*conn) bool) (best *conn) {
	for _, c := range to.conns {
		if best != nil && (best.inFlight == 0 || c.lane >= limit) {
			break
		}
		if eligible(c) && (best == nil || c.inFlight < best.inFlight) {
			best = c
		}
	}
	return best
}

// serve gives connections to the waiters that need not wait any longer.
func (to *brokerConns) serve() {
	all := to.waiters
	still := all[:0] // the waiters that must keep waiting
	for _, w := range all {
		if c := to.choose(w.route, w.limit, still); c != nil {
			w.got <- to.pool.take(c, w.route)
		} else {
			still = append(still, w)
		}
	}
	clear(all[len(still):])
	to.waiters = still
}

// offer gives c, which has just responded, to the oldest waiter. The connection that is being opened
// for that waiter may hang, and c may never become free.
func (to *brokerConns) offer(c *conn) {
	if len(to.waiters) == 0 {
		return
	}
	w := to.waiters[0]
	if _, bound := to.pool.bindings[w.route]; !bound {
		to.waiters = slices.Delete(to.waiters, 0, 1)
		w.got <- to.pool.take(c, w.route)
	}
}

// count returns the number of connections in the given state.
func (to *brokerConns) count(state connState) (n int) {
	for _, c := range to.conns {
		if c.state == state {
			n++
		}
	}
	return n
}

// conn returns the connection of a lane, or nil if it has no entry. The receiver may be nil.
func (to *brokerConns) conn(lane int) *conn {
	if to != nil && lane < len(to.conns) {
		return to.conns[lane]
	}
	return nil
}

// add returns the connection of a lane, and creates closed entries up to that lane if necessary.
func (to *brokerConns) add(lane int) *conn {
	for len(to.conns) <= lane {
		to.conns = append(to.conns, &conn{to: to, lane: len(to.conns)})
	}
	return to.conns[lane]
}

// open returns a lane, and creates it if necessary.
func (p *lanePool) open(i int, node int32) *pooledLane {
	for len(p.lanes) <= i {
		p.lanes = append(p.lanes, pooledLane{})
	}
	lane := &p.lanes[i]
	if lane.lazy != nil {
		return lane
	}
	lane.lazy = newLazyClient(p.c,
		kgo.Dialer(wire.GuardedDialer(p.c.values.dial)),
		kgo.MetadataMaxAge(laneMetadataAge))
	lane.lazy.leavesSeed = true
	if p.brokers[node].works() {
		lane.lazy.via = p.c.seedsFor(node)
	}
	if i >= firstLanes && p.shrinker == nil {
		p.shrinker = time.AfterFunc(laneIdle/3, p.shrinkSoon)
	}
	return lane
}

// release ends the lease, updates the connection's state according to how the request ended, and
// serves the requests that wait for the broker.
func (l lease) release(how ending) {
	c := l.conn
	if c == nil {
		return
	}
	p := c.to.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	b := p.bindings[l.route]
	b.inFlight--
	c.inFlight--
	if how == abandoned {
		if b.abandoned == 0 {
			c.abandoned = append(c.abandoned, l.route)
		}
		b.abandoned = c.leases
	}
	p.rebind(l.route, b)
	lane := &p.lanes[c.lane]
	lane.inFlight--
	lane.lastUsed = time.Now()
	if how == abandoned {
		// Closing the lane would not keep the broker from reading the request.
		lane.keepUntil = lane.lastUsed.Add(laneIdle + p.c.requestTimeout)
	}
	if how != abandoned && how != withdrawn {
		p.unbindAbandoned(c, l.number)
		c.to.learn(c, how)
	}
	c.to.serve()
	if c.lane >= p.allowed() && lane.inFlight == 0 {
		p.shrinkSoon()
	}
}

// rebind stores a route's binding, or deletes it if no request of the route is in flight or abandoned.
func (p *lanePool) rebind(r route, b binding) {
	if b.inFlight == 0 && b.abandoned == 0 {
		delete(p.bindings, r)
	} else {
		p.bindings[r] = b
	}
}

// unbindAbandoned forgets the requests that were abandoned before the given lease of c began.
func (p *lanePool) unbindAbandoned(c *conn, before uint64) {
	c.abandoned = slices.DeleteFunc(c.abandoned, func(r route) bool {
		b := p.bindings[r]
		if b.abandoned >= before {
			return false
		}
		b.abandoned = 0
		p.rebind(r, b)
		return true
	})
}

// works reports whether some connection to the broker is ready. The receiver may be nil.
func (to *brokerConns) works() bool {
	return to != nil && slices.ContainsFunc(to.conns, (*conn).isReady)
}

// learn updates the state of c after a request has ended on it. A response makes c ready, and any
// other ending marks it as closed.
func (to *brokerConns) learn(c *conn, how ending) {
	if how == responded {
		c.state = connReady
		to.offer(c)
		return
	}
	if how == broken && c.isReady() {
		// After a restart the others are dead too, and a retry must not have to try them all. So it
		// opens a connection, and falls back on them if that fails or hangs.
		for _, other := range to.conns {
			if other.isReady() {
				other.state = connInDoubt
			}
		}
		to.growAfter = time.Time{}
	}
	c.state = connClosed
}
