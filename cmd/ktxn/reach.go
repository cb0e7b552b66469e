package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/clientconfig"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/wait"
)

const (
	// connectTimeout leaves time to report an unreachable cluster within 10 s.
	connectTimeout = 8 * time.Second
	// watchInterval is the pause between two checks that the cluster is still there.
	watchInterval = 5 * time.Second
	// outageLimit is how long a command waits for a cluster that has stopped responding.
	outageLimit = 30 * time.Second
)

var errSilentBroker = errors.New("no response")

// endpoint is where the cluster is, and how to talk to it.
type endpoint struct {
	config *clientconfig.Config
	seeds  []string
	opts   []kgo.Opt // all but the seeds
}

// reach checks that a seed responds, and a broker at the address that it advertises. It replaces
// the other seeds with the live brokers, because a silent seed would delay every new client.
func (e *endpoint) reach(ctx context.Context) error {
	if err := e.config.FetchCredentials(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, connectTimeout)
	defer cancel()
	seed, advertised, err := e.pingAny(ctx, e.seeds)
	if err != nil {
		return fmt.Errorf("%w; %s", err, e.adviceFor(err))
	}
	if !slices.Contains(advertised, seed) {
		if _, _, err := e.pingAny(ctx, advertised); err != nil {
			return fmt.Errorf("%s responds, but no broker does at its advertised address; check advertised.listeners, or run ktxn where those addresses can be reached: %w", seed, err)
		}
	}
	e.seeds = append([]string{seed}, slices.DeleteFunc(advertised, func(addr string) bool { return addr == seed })...)
	return nil
}

// pingAny queries all addresses concurrently, since a silent one would use up the time of the
// others. It returns the first that responds, and the addresses of the brokers that it lists.
func (e *endpoint) pingAny(ctx context.Context, addrs []string) (addr string, advertised []string, _ error) {
	if len(addrs) == 0 {
		return "", nil, errors.New("it lists no brokers")
	}
	type pong struct {
		addr string
		resp kmsg.Response
		err  error
	}
	pongs := make(chan pong, len(addrs))
	var pings sync.WaitGroup
	defer pings.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	for _, addr := range addrs {
		pings.Go(func() {
			resp, err := e.ping(ctx, addr)
			pongs <- pong{addr, resp, err}
		})
	}
	var worst pong
	for range addrs {
		p := <-pongs
		if p.err == nil {
			for _, b := range p.resp.(*kmsg.MetadataResponse).Brokers {
				advertised = append(advertised, net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))))
			}
			return p.addr, advertised, nil
		}
		// A rejected password says more than a broker that is down.
		saysMore := isBrokerDown(worst.err) && !isBrokerDown(p.err)
		if worst.err == nil || saysMore {
			worst = p
		}
	}
	return "", nil, fmt.Errorf("%s: %w", worst.addr, worst.err)
}

func (e *endpoint) ping(ctx context.Context, addr string) (kmsg.Response, error) {
	cl, err := kgo.NewClient(slices.Concat(e.opts, []kgo.Opt{kgo.SeedBrokers(addr), kgo.DisableClientMetrics()})...)
	if err != nil {
		return nil, err
	}
	// Only Close interrupts every step of a new connection.
	closeOnce := sync.OnceFunc(cl.Close)
	defer closeOnce()
	defer context.AfterFunc(ctx, closeOnce)()
	resp, err := cl.SeedBrokers()[0].Request(ctx, request.Metadata())
	if err != nil && ctx.Err() != nil {
		err = errSilentBroker
	}
	return resp, err
}

func isDialError(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}

func isBrokerDown(err error) bool { return isDialError(err) || errors.Is(err, errSilentBroker) }

// adviceFor says what to do about an error of a new connection.
func (e *endpoint) adviceFor(err error) string {
	switch {
	case isDialError(err):
		return "check the host and port, and that the broker is running"
	case errors.Is(err, errSilentBroker):
		return "check the host and port, firewalls, and that the listener's security protocol is " + e.config.Protocol()
	}
	return e.config.Advice(err)
}

// watchCluster cancels the command if the whole cluster goes away. The library would retry forever.
func (a *app) watchCluster(ctx context.Context, e *endpoint) {
	var downSince time.Time
	for wait.Sleep(ctx, watchInterval) {
		began := time.Now()
		err := e.config.FetchCredentials(ctx)
		if err == nil {
			attempt, cancel := context.WithTimeout(ctx, connectTimeout)
			_, _, err = e.pingAny(attempt, e.seeds)
			cancel()
		}
		switch {
		case err == nil, ctx.Err() != nil:
			downSince = time.Time{}
		case downSince.IsZero():
			downSince = began
			a.notef("no broker responds; waiting up to %v: %v", outageLimit, err)
		case time.Since(downSince) >= outageLimit:
			a.conn.stop(exitf(exitUnreachable, "no broker has responded for %v: %w", outageLimit, err))
		}
	}
}

// waitNotes is a logger that prints what the library has long been waiting for, such as one
// coordinator. Thousands of requests may wait for the same, so most lines are dropped.
type waitNotes struct {
	app *app

	mu   sync.Mutex // guards last
	last time.Time
}

func (*waitNotes) Level() kgo.LogLevel { return kgo.LogLevelWarn }

func (n *waitNotes) Log(_ kgo.LogLevel, msg string, keyvals ...any) {
	if !strings.HasPrefix(msg, "still waiting for ") {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if time.Since(n.last) < watchInterval {
		return
	}
	n.last = time.Now()
	parts := []string{msg}
	for i := 0; i+1 < len(keyvals); i += 2 {
		parts = append(parts, fmt.Sprintf("%v: %v", keyvals[i], keyvals[i+1]))
	}
	n.app.notef("%s", strings.Join(parts, "; "))
}
