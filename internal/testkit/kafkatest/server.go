package kafkatest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"
)

// A process that needs a cluster opens a connection to the server, sends this request and
// gets a leaseResponse. The server keeps the cluster while the connection is open.
type leaseRequest struct{ Spec Spec }

type leaseResponse struct {
	Seeds    []string
	Security *security
	Error    string
	Missing  *MissingError
}

// Server runs clusters for several processes: one for each Spec, which it starts when the
// first process requests it. Create one with [Listen].
type Server struct {
	// Idle is how long a cluster runs on when no process uses it. The default is 30
	// seconds, because idle brokers use CPU too; change it before Serve.
	Idle time.Duration

	listener net.Listener

	mu       sync.Mutex // guards what follows
	clusters map[Spec]*leased
	conns    map[net.Conn]struct{}
}

// leased is a cluster of the server.
type leased struct {
	starting sync.Mutex // held while cluster is started or looked at
	cluster  *Cluster   // nil before the start and after the end

	users int         // guarded by Server.mu
	timer *time.Timer // guarded by Server.mu; runs while there are no users
}

// Listen returns a server on a local port. Call Serve next.
func Listen() (*Server, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("kafkatest: %w", err)
	}
	return &Server{listener: l, Idle: 30 * time.Second, clusters: map[Spec]*leased{}, conns: map[net.Conn]struct{}{}}, nil
}

// Addr returns the value that KTXN_KAFKATEST must have in processes that use the server.
func (s *Server) Addr() string { return s.listener.Addr().String() }

// Serve runs the server until ctx is done. It then closes all clusters.
func (s *Server) Serve(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	closed := make(chan struct{}) // Serve returns only when the port is free
	context.AfterFunc(ctx, func() {
		defer close(closed)
		s.listener.Close()
		s.mu.Lock()
		defer s.mu.Unlock()
		for conn := range s.conns {
			conn.Close()
		}
	})
	defer func() {
		cancel()
		<-closed
		wg.Wait()
		s.end()
	}()
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			if ctx.Err() != nil {
				return nil
			}
			return fmt.Errorf("kafkatest: %w", err)
		}
		wg.Go(func() {
			defer conn.Close()
			if s.track(ctx, conn) {
				s.handle(ctx, conn)
				s.untrack(conn)
			}
		})
	}
}

// track registers conn to be closed when ctx is done, and reports whether ctx is still live.
func (s *Server) track(ctx context.Context, conn net.Conn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conns[conn] = struct{}{}
	return ctx.Err() == nil
}

func (s *Server) untrack(conn net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, conn)
}

// handle serves one lease request and waits until its connection is closed.
func (s *Server) handle(ctx context.Context, conn net.Conn) {
	var req leaseRequest
	if err := json.NewDecoder(conn).Decode(&req); err != nil {
		return
	}
	spec, err := req.Spec.check()
	if err != nil {
		_ = json.NewEncoder(conn).Encode(leaseResponse{Error: err.Error()})
		return
	}
	l := s.join(spec)
	defer s.leave(l)
	c, err := l.get(ctx, spec)
	var a leaseResponse
	if err != nil {
		a.Error = err.Error()
		errors.As(err, &a.Missing)
	} else {
		a.Seeds, a.Security = c.seeds, c.sec
	}
	if json.NewEncoder(conn).Encode(a) == nil && err == nil {
		_, _ = conn.Read(make([]byte, 1)) // returns when the process closes it
	}
}

func (s *Server) join(spec Spec) *leased {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.clusters[spec]
	if l == nil {
		l = &leased{}
		s.clusters[spec] = l
	}
	l.users++
	if l.timer != nil {
		l.timer.Stop()
	}
	return l
}

func (s *Server) leave(l *leased) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l.users--; l.users > 0 {
		return
	}
	l.timer = time.AfterFunc(s.Idle, func() {
		l.starting.Lock()
		defer l.starting.Unlock()
		s.mu.Lock()
		used := l.users > 0
		s.mu.Unlock()
		// A later request waits for starting, and starts the cluster
		// again.
		if !used {
			l.end()
		}
	})
}

// get returns the cluster. It starts one if there is none, or if a node has ended.
func (l *leased) get(ctx context.Context, spec Spec) (*Cluster, error) {
	l.starting.Lock()
	defer l.starting.Unlock()
	if l.cluster != nil {
		for _, n := range l.cluster.nodes {
			if !n.reachable() {
				l.end()
				break
			}
		}
	}
	if l.cluster != nil {
		return l.cluster, nil
	}
	c, err := startShared(ctx, spec)
	if err != nil {
		return nil, err
	}
	l.cluster = c
	return c, nil
}

// end closes the cluster. The caller holds starting.
func (l *leased) end() {
	if l.cluster != nil {
		l.cluster.end()
		l.cluster = nil
	}
}

// end closes all clusters, after the last connection is closed.
func (s *Server) end() {
	s.mu.Lock()
	all := s.clusters
	s.clusters = map[Spec]*leased{}
	for _, l := range all {
		if l.timer != nil {
			l.timer.Stop()
		}
	}
	s.mu.Unlock()
	for _, l := range all {
		l.starting.Lock() // a timer may be closing the cluster
		l.end()
		l.starting.Unlock()
	}
}

// lease requests a cluster from a server. It runs until release is called.
func lease(ctx context.Context, addr string, spec Spec) (_ *Cluster, release func(), err error) {
	var d net.Dialer
	conn, err := d.DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, nil, fmt.Errorf("kafkatest: the server that %s names: %w", serverEnv, err)
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer stop()
	defer func() {
		if err != nil {
			conn.Close()
		}
	}()
	var a leaseResponse
	if err := errors.Join(json.NewEncoder(conn).Encode(leaseRequest{spec}), json.NewDecoder(conn).Decode(&a)); err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return nil, nil, fmt.Errorf("kafkatest: request a cluster from %s: %w", addr, err)
	}
	switch {
	case a.Missing != nil:
		return nil, nil, a.Missing
	case a.Error != "":
		return nil, nil, errors.New(a.Error)
	}
	return &Cluster{spec: spec, seeds: a.Seeds, sec: a.Security, shared: true}, func() { conn.Close() }, nil
}
