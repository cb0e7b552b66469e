package transport

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// This file opens the connections of a lanePool.
//
// A broker at max.connections or max.connection.creation.rate leaves a new connection in its accept
// queue. A request that had been given to kgo would wait there, although other connections work.
// Connections are therefore opened in the background, and kgo may not dial for a request. Requests
// wait in the pool, and take whichever connection opens or responds first.
//
// A connection counts as open once its ApiVersions and SASL handshake has succeeded; no further request
// tests it. A request joins the shortest queue if no connection can be opened for it, or after
// connectPatience. Queuing immediately was rejected, because the request ahead may be throttled or wait
// for a replica. A request gets a connection error only if the pool has no usable connection to its
// broker.

const (
	// maxOpening limits a pool's concurrent attempts to connect to one broker. Those that hang are
	// ahead of every other client in its accept queue.
	maxOpening = 16
	// connectPatience is how long requests wait for a new connection if there is another to queue on.
	connectPatience = time.Second
)

// grow starts to open a connection for a request that found none free, if it may. It reports whether
// the request should wait.
func (to *brokerConns) grow(r route, limit int, ahead []*waiter) (wait bool) {
	ahead = ahead[:min(len(ahead), maxOpening)]
	if slices.ContainsFunc(ahead, func(w *waiter) bool { return w.route == r }) {
		return true // they will share a connection
	}
	opening := to.count(connOpening)
	overdue := to.count(connOverdue)
	ready := to.count(connReady)
	attempts := opening + overdue
	if attempts == 0 && !to.isUsable() {
		to.growAfter = time.Time{}
	}
	maxAttempts := min(max(ready, firstLanes), maxOpening) // the number of connections at most doubles
	switch {
	case attempts > len(ahead): // a connection is being opened for this request
	case attempts >= maxAttempts:
	case overdue > 0 && to.isUsable(): // the next attempt would only hang behind the overdue one
	case opening > 0 && to.lastFailed && to.works(): // one attempt shows whether the broker still rejects connections
	case time.Now().Before(to.growAfter):
	default:
		if to.startOpening(limit) {
			opening++
		}
	}
	isOpeningForRequest := len(ahead) < opening
	// Without this reason to wait, the first connection to open would get all requests of a burst.
	isWarmingUp := opening > 0 && ready < firstLanes
	return isOpeningForRequest || isWarmingUp
}

// isUsable reports whether some connection to the broker is ready or in doubt.
func (to *brokerConns) isUsable() bool { return slices.ContainsFunc(to.conns, (*conn).isUsable) }

// connect opens a connection to node in the background, unless there is one.
func (p *lanePool) connect(node int32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	to := p.broker(node)
	if to.count(connClosed) == len(to.conns) {
		to.startOpening(1)
	}
}

// startOpening opens the first closed connection below limit, and reports whether there was one.
func (to *brokerConns) startOpening(limit int) bool {
	for i := range limit {
		c := to.add(i)
		// A request that is still on its way to kgo would end up behind the dial.
		if c.state == connClosed && c.inFlight == 0 {
			lane := to.pool.open(i, to.node)
			a := &connAttempt{conn: c, lazy: lane.lazy, isExtra: to.isUsable()}
			if !to.pool.c.spawn(a.run) {
				return false
			}
			c.state = connOpening
			lane.inFlight++
			return true
		}
	}
	return false
}

// connAttempt is one attempt to open a connection.
type connAttempt struct {
	conn    *conn
	lazy    *lazyClient
	isExtra bool // the broker had a usable connection when the attempt began

	// The pool's mu guards the following fields.
	addr   string // address that kgo has dialed, if any
	isOver bool   // finish has recorded the result
}

// run makes the attempt, and reacts to the likely cause of a failure.
func (a *connAttempt) run() {
	to := a.conn.to
	patience := time.AfterFunc(connectPatience, a.markOverdue)
	err := to.pool.opener(a)
	patience.Stop()
	switch a.finish(err) {
	case causeLimit:
		to.pool.c.noteRefusal(to.node)
	case causeOldAddress:
		a.lazy.refreshBrokers()
	case causeOther:
	}
}

// open connects the lane to the broker, after discovering the cluster's brokers if necessary.
func (a *connAttempt) open() error {
	to := a.conn.to
	c := to.pool.c
	cl, err := a.lazy.client()
	if err != nil {
		return err
	}
	a.lazy.discover(c.ctx, cl)
	if err := a.lazy.discoveryError(); err != nil && a.isExtra {
		return err // kgo's own discovery would keep dialing for half a minute
	}
	return wire.Connect(c.ctx, a.lazy.broker(cl, to.node), wire.Track(to.pool.key.Request()).GuardDial(a))
}

// CheckDial implements wire.DialGuard.
func (a *connAttempt) CheckDial(addr string, _ bool) error {
	p := a.conn.to.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	a.addr = addr
	return nil
}

// markOverdue lets the waiters queue on other connections if the attempt is still running.
func (a *connAttempt) markOverdue() {
	to := a.conn.to
	to.pool.mu.Lock()
	defer to.pool.mu.Unlock()
	if !a.isOver {
		a.conn.state = connOverdue
		to.serve()
	}
}

// failureCause is the likely reason why an attempt failed.
type failureCause uint8

const (
	causeOther      failureCause = iota // any other cause, or the attempt did not fail
	causeLimit                          // the broker limits connections, provided that others to it work
	causeOldAddress                     // the broker has moved, and this lane does not know
)

// finish records the attempt's result, and passes it on to the waiters.
func (a *connAttempt) finish(err error) failureCause {
	c := a.conn
	to := c.to
	p := to.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	defer to.serve()
	a.isOver = true
	to.lastFailed = err != nil
	p.lanes[c.lane].inFlight--
	p.lanes[c.lane].lastUsed = time.Now()
	if err == nil {
		if !to.works() {
			to.growAfter = time.Time{} // the earlier failures were an outage
		}
		c.state = connReady
		if a.addr != "" {
			to.addr = a.addr
		}
		return causeOther
	}

	c.state = connClosed
	cause := causeOther
	pause := connectPatience
	dialedOtherAddress := a.addr != "" && a.addr != to.addr
	switch {
	case to.works() && dialedOtherAddress:
		cause = causeOldAddress
	case endingOf(err, false, p.c.ctx.Err() != nil) == refused:
		cause = causeLimit
		if to.works() {
			pause = growthPause
		}
	}
	to.growAfter = time.Now().Add(pause)

	// A handshake error is not retried. Some brokers reject SASL to limit the rate of connections, so
	// it only counts once the other attempts have failed too.
	awaitsOverdue := to.count(connOverdue) > 0 && IsHandshakeError(err)
	mayStillConnect := to.count(connOpening) > 0 || awaitsOverdue
	if !to.isUsable() && !mayStillConnect {
		for _, w := range to.waiters {
			w.got <- grant{lazy: a.lazy, err: err}
		}
		to.waiters = nil
	}
	return cause
}

// errNotConnected fails the dial that kgo makes for a request whose connection has closed.
var errNotConnected error = notConnectedError{}

type notConnectedError struct{}

func (notConnectedError) Error() string { return "the connection has closed" }

// Unwrap keeps kgo from logging a warning.
func (notConnectedError) Unwrap() error { return context.Canceled }

// CheckDial implements wire.DialGuard for the requests that have leased c. If a write has failed on
// the only connection, kgo may repeat it on a new one, which spares the request a retry.
func (c *conn) CheckDial(_ string, written bool) error {
	c.to.pool.mu.Lock()
	defer c.to.pool.mu.Unlock()
	hasOthers := slices.ContainsFunc(c.to.conns, func(other *conn) bool { return other != c && other.state != connClosed })
	if !written || hasOthers {
		return errNotConnected
	}
	c.state = connClosed
	return nil
}

var errWriteFailed = errors.New("the connection closed before the request could be written")

// sendError replaces errNotConnected, which callers would mistake for a cancellation.
func sendError(err error) error {
	if errors.Is(err, errNotConnected) {
		return errWriteFailed
	}
	return err
}

// connectHook hides from the user's hook the dials that were never made.
type connectHook struct{ to kgo.HookBrokerConnect }

func (h connectHook) OnBrokerConnect(meta kgo.BrokerMetadata, took time.Duration, conn net.Conn, err error) {
	if !errors.Is(err, errNotConnected) {
		h.to.OnBrokerConnect(meta, took, conn, err)
	}
}
