package txntest

import (
	"context"
	"fmt"
	"net"
	"os"
	"sync"
	"syscall"
)

// pipeListener is the listener of a kfake broker. It accepts the pipes created
// by dial. It reports the client-facing listener's address so that kfake
// advertises that address.
type pipeListener struct {
	addr   net.Addr
	pipes  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func newPipeListener(addr net.Addr) *pipeListener {
	return &pipeListener{addr: addr, pipes: make(chan net.Conn), closed: make(chan struct{})}
}

// Accept returns the other end of the next pipe.
func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case p := <-l.pipes:
		return p, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// Close makes Accept and dial fail.
func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// Addr returns the address of the client-facing listener.
func (l *pipeListener) Addr() net.Addr { return l.addr }

// dial connects to the broker. kfake sees remote as the peer address, because
// ACLs can match on hosts.
func (l *pipeListener) dial(remote net.Addr) (net.Conn, error) {
	ours, theirs := net.Pipe()
	select {
	case l.pipes <- &pipeConn{theirs, l.addr, remote}:
		return ours, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// pipeConn is one end of a pipe, with addresses.
type pipeConn struct {
	net.Conn

	local, remote net.Addr
}

func (p *pipeConn) LocalAddr() net.Addr  { return p.local }
func (p *pipeConn) RemoteAddr() net.Addr { return p.remote }

// memNetwork is the network of InMemory.
type memNetwork struct {
	mu        sync.Mutex
	listeners map[string]*pipeListener
	last      int
}

func newMemNetwork() *memNetwork {
	return &memNetwork{listeners: make(map[string]*pipeListener)}
}

// listen listens on an address. Port 0 picks a free port.
func (m *memNetwork) listen(addr *net.TCPAddr) (net.Listener, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if addr.Port == 0 {
		m.last++
		addr = &net.TCPAddr{IP: addr.IP, Port: m.last}
	}
	if m.listeners[addr.String()] != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: addr, Err: os.NewSyscallError("bind", syscall.EADDRINUSE)}
	}
	l := newPipeListener(addr)
	m.listeners[addr.String()] = l
	return &memListener{l, m}, nil
}

// dial is for kgo.Dialer.
func (m *memNetwork) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	m.mu.Lock()
	l := m.listeners[addr]
	m.last++
	from := &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: m.last}
	m.mu.Unlock()
	refused := &net.OpError{Op: "dial", Net: network, Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
	if l == nil {
		return nil, refused
	}
	ours, theirs := net.Pipe()
	select {
	case l.pipes <- &pipeConn{theirs, l.addr, from}:
		return &pipeConn{ours, from, l.addr}, nil
	case <-l.closed:
		return nil, refused
	case <-ctx.Done():
		return nil, &net.OpError{Op: "dial", Net: network, Err: context.Cause(ctx)}
	}
}

type memListener struct {
	*pipeListener

	network *memNetwork
}

// Close frees the address.
func (l *memListener) Close() error {
	l.network.mu.Lock()
	defer l.network.mu.Unlock()
	if l.network.listeners[l.addr.String()] == l.pipeListener {
		delete(l.network.listeners, l.addr.String())
	}
	return l.pipeListener.Close()
}

// listen opens a listener for clients.
func (c *Cluster) listen(address string) (net.Listener, error) {
	addr, err := net.ResolveTCPAddr("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("address %q: %w", address, err)
	}
	if c.mem != nil {
		return c.mem.listen(addr)
	}
	return net.ListenTCP("tcp", addr)
}
