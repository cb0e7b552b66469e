package txntest

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// node is one broker: a listener for clients in front of one of kfake's brokers.
type node struct {
	c     *Cluster
	id    int32
	addr  string
	old   bool      // supports none of the KIPs
	hold  *portHold // nil with InMemory
	kfake *pipeListener
	admin *adminConn

	fetchQuotas sync.Map // *fetchQuota by client ID
	fetchOrders fetchOrders

	mu       sync.Mutex
	front    net.Listener // nil while the node is down
	process  *process     // replaced at each restart
	frozen   *freeze      // nil unless the node is frozen
	snapshot *txnSnapshot // from before the node was frozen; nil if it never was
	clients  map[net.Conn]struct{}
}

// process is one run of a node, from its start until it is killed.
//
// A broker's requests die with its process, but a handler's goroutine survives KillNode. Suppose that it has read an
// InitProducerId, and is next scheduled after the node has restarted and the client has begun a transaction. It would
// abort that transaction. So a conn checks its process before each request, and again once it holds a transaction.
//
// KillNode does not wait for all handlers instead, because a long poll or a kfake control function can block one.
type process struct {
	isKilled atomic.Bool
}

// killProcess makes the node drop its clients' requests. Call stop next.
func (n *node) killProcess() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.process.isKilled.Store(true)
}

// newNode creates the listener for kfake's next broker, and the node in front of it.
func (c *Cluster) newNode(address string) (net.Listener, error) {
	front, err := c.listen(address)
	if err != nil {
		return nil, err
	}
	var hold *portHold
	if tcp, ok := front.(*net.TCPListener); ok {
		if hold, err = holdPort(tcp); err != nil {
			_ = front.Close()
			return nil, err
		}
	}
	n := &node{
		c: c, id: int32(len(c.nodes)), addr: front.Addr().String(), hold: hold,
		kfake: newPipeListener(front.Addr()), front: front, process: new(process),
		clients: make(map[net.Conn]struct{}),
	}
	n.admin = newAdminConn(n, c.admin)
	n.old = c.cfg.oldNodes[n.id]
	c.nodes = append(c.nodes, n)
	c.net.Name(n.addr, n.id)
	return n.kfake, nil
}

// alive reports whether the node responds to clients.
func (n *node) alive() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.front != nil && n.frozen == nil
}

// running reports whether clients can connect to the node, which may be frozen.
func (n *node) running() bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.front != nil
}

// versions returns the lowest and highest version of a key that the node supports.
func (n *node) versions(key int16) (lowest, highest int16, ok bool) {
	k, ok := n.c.kfakeKeys[key]
	lowest, highest = k.MinVersion, k.MaxVersion
	if added := n.added(key); added >= 0 {
		return lowest, max(highest, added), true
	}
	return lowest, highest, ok
}

// added returns the highest version of a key that the KIPs add to this node, or -1.
func (n *node) added(key int16) int16 {
	if e, ok := handlers[key]; ok && e.added != nil && !n.old {
		return e.added(&n.c.cfg)
	}
	return -1
}

// supports reports whether the node supports a version of an API key. Unknown
// keys must not reach kfake, which panics on them.
func (n *node) supports(key, version int16) bool {
	lowest, highest, ok := n.versions(key)
	if key == int16(kmsg.ApiVersions) {
		return ok && version >= 0 // a version that is too high gets a response with the supported maximum
	}
	return ok && version >= lowest && version <= highest
}

// start accepts clients until the node is stopped.
func (n *node) start() {
	n.mu.Lock()
	front, proc := n.front, n.process
	n.mu.Unlock()
	if front == nil {
		return // the node was killed meanwhile
	}
	n.c.spawn(func() {
		for {
			raw, err := front.Accept()
			switch {
			case err == nil:
				n.serve(raw, proc)
			case errors.Is(err, net.ErrClosed):
				return
			default: // for example, the process has no file descriptors left
				select {
				case <-time.After(10 * time.Millisecond):
				case <-n.c.closing:
					return
				}
			}
		}
	})
}

// serve starts serving a client.
func (n *node) serve(raw net.Conn, proc *process) {
	n.mu.Lock()
	up := n.front != nil
	if up {
		n.clients[raw] = struct{}{}
	}
	n.mu.Unlock()
	if !up || !n.c.spawn(func() { n.relay(raw, proc) }) {
		_ = raw.Close()
	}
}

// relay connects a client to a new conn through the fault injector.
func (n *node) relay(raw net.Conn, proc *process) {
	defer func() {
		n.mu.Lock()
		delete(n.clients, raw)
		n.mu.Unlock()
		_ = raw.Close()
	}()
	client := raw
	if n.c.cfg.tls != nil {
		client = tls.Server(raw, n.c.cfg.tls)
	}
	_ = n.c.net.Relay(context.Background(), client, n.addr, func(context.Context, string, string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		c := newConn(n, proc, theirs, raw.RemoteAddr())
		if !n.c.spawn(c.serve) {
			return nil, net.ErrClosed
		}
		return ours, nil
	})
}

// stop closes the listener and all client connections. It reports whether the
// node was running and whether it was frozen.
func (n *node) stop() (stopped, wasFrozen bool) {
	n.mu.Lock()
	front := n.front
	wasFrozen = n.frozen != nil
	n.thaw(true)
	n.front, n.snapshot = nil, nil
	clients := make([]net.Conn, 0, len(n.clients))
	for raw := range n.clients {
		clients = append(clients, raw)
	}
	n.mu.Unlock()
	if front != nil {
		_ = front.Close()
	}
	for _, raw := range clients {
		_ = raw.Close()
	}
	return front != nil, wasFrozen
}

// reclaimPort retries listenAgain while the port is in use. A child process that is being
// started holds a copy of the closed listener until it execs.
func (n *node) reclaimPort() error {
	for began := time.Now(); ; <-time.After(10 * time.Millisecond) {
		err := n.c.unlessClosed(n.listenAgain)
		if !errors.Is(err, syscall.EADDRINUSE) || time.Since(began) > 10*time.Second {
			return err
		}
	}
}

// listenAgain opens the listener that stop has closed. Call start next.
func (n *node) listenAgain() error {
	front, err := n.c.listen(n.addr)
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.front = front
	n.process = new(process)
	return nil
}
