package faultnet

import (
	"context"
	"crypto/tls"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// dialTimeout bounds a dial, also one into a blackhole. It is kgo's default.
const dialTimeout = 10 * time.Second

// maxBody is the largest body, in bytes, that the log keeps.
const maxBody = 64 << 10

// DialFunc opens a connection, as net.Dialer.DialContext does.
type DialFunc func(ctx context.Context, network, addr string) (net.Conn, error)

// Net is a fault-injecting network. It is safe for concurrent use. Create one with New.
type Net struct {
	dial       DialFunc
	tls        *tls.Config
	dataBody   bool
	noLog      bool
	maxRequest int

	running sync.WaitGroup // goroutines of connections

	mu         sync.Mutex
	closed     chan struct{}
	isClosed   bool
	conns      map[*conn]struct{} // open for the client
	detached   map[*conn]struct{} // closed for the client, with a request of CutLate
	lastConn   uint64
	down       addrSet
	stalled    addrSet
	healed     chan struct{} // closed and replaced when a blackhole heals
	nodes      map[string]int32
	brokers    []kmsg.MetadataResponseBroker
	faults     []*Injection // those that may still match, in order
	injections []*Injection // all that were not removed: they may still hold something
	requests   map[int16]func() kmsg.Request
	flex       map[[2]int16]bool // whether requests of a key and version are flexible
	log        []*record
	counts     map[int16]int
	total      int // all keys
	seq        uint64
	waiters    int
	changed    chan struct{} // closed and replaced on a change while somebody waits
}

// Option configures a Net.
type Option func(*Net)

// WithDialer dials with fn instead of a net.Dialer. fn returns plain
// connections: with WithTLS the Net puts TLS over them.
func WithDialer(fn DialFunc) Option {
	return func(n *Net) { n.dial = fn }
}

// WithTLS makes the Net use TLS for its connections to brokers. An empty ServerName defaults
// to the dialed host. The client must not use TLS itself, or the Net cannot parse requests.
func WithTLS(cfg *tls.Config) Option {
	return func(n *Net) { n.tls = cfg.Clone() }
}

// WithDataBodies lets the log keep the bodies of Produce, Fetch and ShareFetch too.
func WithDataBodies() Option {
	return func(n *Net) { n.dataBody = true }
}

// WithoutLog makes the Net only count requests. Log returns nothing.
func WithoutLog() Option {
	return func(n *Net) { n.noLog = true }
}

// WithMaxRequest sets the maximum request size. A frame that declares a larger size is
// forwarded unchanged, so that the broker can reject it. The default is 1 GiB.
func WithMaxRequest(size int) Option {
	return func(n *Net) { n.maxRequest = size }
}

// New returns a network without faults.
func New(opts ...Option) *Net {
	n := &Net{
		dial:       (&net.Dialer{Timeout: dialTimeout}).DialContext,
		maxRequest: maxFrame,
		closed:     make(chan struct{}),
		conns:      make(map[*conn]struct{}),
		detached:   make(map[*conn]struct{}),
		healed:     make(chan struct{}),
		nodes:      make(map[string]int32),
		requests:   make(map[int16]func() kmsg.Request),
		flex:       make(map[[2]int16]bool),
		counts:     make(map[int16]int),
		changed:    make(chan struct{}),
	}
	for _, opt := range opts {
		opt(n)
	}
	return n
}

// Dial opens a connection to addr through the network; it has the signature of
// kgo.Dialer. The context bounds the dial and, with TLS, the handshake, not the
// connection. A refused dial fails with ECONNREFUSED; one into a blackhole
// waits for Heal, and times out after 10 s.
func (n *Net) Dial(ctx context.Context, network, addr string) (net.Conn, error) {
	return n.dialWith(ctx, n.dial, network, addr)
}

func (n *Net) dialWith(ctx context.Context, dial DialFunc, network, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	if err := n.admit(ctx, network, addr); err != nil {
		return nil, err
	}
	raw, err := dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	inner := raw
	if n.tls != nil {
		if inner, err = n.handshake(ctx, raw, addr); err != nil {
			_ = raw.Close()
			return nil, err
		}
	}
	c := newConn(n, addr, inner, raw)
	if err := n.adopt(c); err != nil {
		_ = raw.Close()
		return nil, dialError(network, err)
	}
	return c, nil
}

// admit returns an error if a dial is refused. It waits while addr is a blackhole.
func (n *Net) admit(ctx context.Context, network, addr string) error {
	for {
		n.mu.Lock()
		switch {
		case n.isClosed:
			n.mu.Unlock()
			return dialError(network, net.ErrClosed)
		case n.down.has(addr) || n.refusesDialLocked(addr):
			n.mu.Unlock()
			return dialError(network, errRefused)
		case !n.stalled.has(addr):
			n.mu.Unlock()
			return nil
		}
		healed := n.healed
		n.mu.Unlock()
		select {
		case <-healed:
		case <-n.closed:
		case <-ctx.Done():
			return dialError(network, context.Cause(ctx))
		}
	}
}

func (n *Net) handshake(ctx context.Context, raw net.Conn, addr string) (net.Conn, error) {
	cfg := n.tls
	if cfg.ServerName == "" {
		host, _, err := net.SplitHostPort(addr)
		if err != nil {
			return nil, err
		}
		cfg = cfg.Clone()
		cfg.ServerName = host
	}
	c := tls.Client(raw, cfg)
	if err := c.HandshakeContext(ctx); err != nil {
		return nil, err
	}
	return c, nil
}

// adopt adds a new connection, unless its address went down during the dial.
func (n *Net) adopt(c *conn) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case n.isClosed:
		return net.ErrClosed
	case n.down.has(c.addr):
		return errRefused
	}
	n.lastConn++
	c.id = n.lastConn
	c.stalled = n.stalled.has(c.addr)
	n.conns[c] = struct{}{}
	return nil
}

// leave removes a connection from those that are open for the client. A detached one has
// a request that the broker gets later.
func (n *Net) leave(c *conn, detached bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.conns, c)
	if detached && !n.isClosed {
		n.detached[c] = struct{}{}
	} else {
		delete(n.detached, c)
	}
	n.changedLocked()
}

// Close closes all connections, drops what faults hold, refuses new dials, and waits for
// the Net's goroutines. It is idempotent.
func (n *Net) Close() {
	n.mu.Lock()
	if !n.isClosed {
		n.isClosed = true
		close(n.closed)
	}
	all := n.connsLocked(nil)
	n.changedLocked()
	n.mu.Unlock()
	for _, c := range all {
		c.sever()
	}
	n.running.Wait()
}

// Conns returns how many connections are open now.
func (n *Net) Conns() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.conns)
}

// connsLocked returns the connections, including detached ones, to the addresses for which want
// returns true, or all if want is nil.
func (n *Net) connsLocked(want func(addr string) bool) []*conn {
	var found []*conn
	for _, set := range []map[*conn]struct{}{n.conns, n.detached} {
		for c := range set {
			if want == nil || want(c.addr) {
				found = append(found, c)
			}
		}
	}
	return found
}

var errRefused = os.NewSyscallError("connect", syscall.ECONNREFUSED)

func dialError(network string, err error) error {
	return &net.OpError{Op: "dial", Net: network, Err: err}
}
