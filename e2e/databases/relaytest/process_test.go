package relaytest_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
)

// Patterns for the relay's statements. On PostgreSQL, one statement both deletes a small batch and advances.
const (
	sqlReadState = `^SELECT min_version`
	sqlTakeLease = `SET owner = .+, name`
	sqlHeartbeat = `SET heartbeat`
	sqlRelease   = `SET owner = '' WHERE`
	sqlTopics    = `^SELECT DISTINCT topic`
	sqlPosition  = `SET .position. =`
	sqlSelect    = `^SELECT coalesce.+ BETWEEN `
	sqlDelete    = `DELETE`
	sqlAdvance   = `SET batch`
	sqlSetAside  = `SET failure`
	sqlCount     = `^SELECT count`
)

// A relay measures another's heartbeat by its own Lease.
var (
	// eager takes over almost immediately.
	eager = outbox.Lease(100 * time.Millisecond)
	// unaware sends no heartbeat during a test, so that is not how it learns of a takeover.
	unaware = outbox.Lease(time.Hour)
)

// A relay's fixed limits. What it does only within one, a test cannot require of a machine that has used it up.
const (
	nameCheckLimit = 2 * time.Second
	batchStopLimit = 3 * time.Second
	abortLimit     = time.Second
	releaseLimit   = 2 * time.Second
)

// process is a relay with its own connections to the database and to Kafka.
type process struct {
	*outbox.Relay

	shop   *shop
	db     *sql.DB
	sql    *sqlfault.Injector
	net    *faultnet.Net
	nc     *netclient.Client
	events *events

	cancel context.CancelFunc
	done   chan struct{}
	err    error // of Run
}

// process returns one that has not been started.
func (s *shop) process(opts ...outbox.RelayOpt) *process { return s.processAs(s.clientOpts, opts...) }

func (s *shop) processAs(clientOpts []kgo.Opt, opts ...outbox.RelayOpt) *process {
	p := &process{shop: s, events: new(events)}
	p.db, p.sql = sqlfault.Open(s.T, s.database.Driver(), s.database.DSN)
	var err error
	if s.cluster == nil {
		p.nc, err = netclient.New(append(slices.Clone(clientOpts), netclient.WithHooks(p.events))...)
	} else {
		p.net = faultnet.New(append(s.netOpts, faultnet.WithoutLog())...)
		s.Cleanup(p.net.Close)
		p.nc, err = s.cluster.NewClient(append(slices.Clone(clientOpts), netclient.WithHooks(p.events), kgo.Dialer(p.net.Dial))...)
	}
	require.NoError(s, err)
	s.Cleanup(func() {
		if s.Failed() && p.Relay != nil {
			s.Logf("a relay has the status %v, the stats %+v and the failures:\n%s", p.Status(), p.Stats(), p.events)
		}
		p.sql.ReleaseAll()
		p.nc.Close()
		if p.done != nil {
			p.cancel()
			<-p.done
		}
	})
	// Without compression, a fault can tell requests apart by their bytes.
	defaults := []outbox.RelayOpt{outbox.ProducerOpts(kgo.ProducerBatchCompression(kgo.NoCompression()))}
	p.Relay, err = s.box.Relay(p.db, p.nc, s.name, append(defaults, opts...)...)
	require.NoError(s, err)
	return p
}

func (s *shop) start(opts ...outbox.RelayOpt) *process { return s.process(opts...).start() }

// drain sends all rows with a relay that then stops.
func (s *shop) drain(opts ...outbox.RelayOpt) *process {
	s.Helper()
	p := s.start(append([]outbox.RelayOpt{eager}, opts...)...)
	p.awaitRows(0)
	p.awaitPoll() // a stop would interrupt a recovery between its deletion and its advance
	p.stop()
	s.exec(`UPDATE {_state} SET owner = ''`) // the release may have timed out, and an unaware relay would wait for it
	return p
}

func (p *process) start() *process {
	var ctx context.Context
	ctx, p.cancel = context.WithCancel(context.Background())
	p.done = make(chan struct{})
	go func() {
		defer close(p.done)
		p.err = p.Run(ctx)
	}()
	return p
}

func (p *process) hasReturned() bool { return isClosed(p.done) }

// await fails as soon as Run returns.
func (p *process) await(what string, holds func() bool) {
	p.shop.Helper()
	p.shop.await(what, func() bool {
		if p.hasReturned() {
			p.shop.Fatalf("waiting for %s, but Run has returned %v", what, p.err)
		}
		return holds()
	})
}

func (p *process) awaitRows(n int) {
	p.shop.Helper()
	p.await(fmt.Sprint(n, " rows in the table"), func() bool { return p.shop.rows() == n })
}

// awaitPoll returns once the relay has begun two more selects, and so has finished one.
func (p *process) awaitPoll() {
	p.shop.Helper()
	polled := p.sql.Inject(sqlfault.Fault{Match: sqlSelect, Skip: 1})
	p.await("a poll", func() bool { return polled.Hits() > 0 })
}

func (p *process) awaitErr(target error) (err error) {
	p.shop.Helper()
	p.await(fmt.Sprintf("the status %q", target), func() bool {
		err = p.Status().Err
		return errors.Is(err, target)
	})
	return err
}

func (p *process) awaitText(text string) {
	p.shop.Helper()
	p.await(fmt.Sprintf("a status with %q", text), func() bool { return strings.Contains(fmt.Sprint(p.Status().Err), text) })
}

// awaitFailure returns the first failure of an Op that has the text, after those to skip.
func (p *process) awaitFailure(op, text string, skip int) outbox.Failure {
	p.shop.Helper()
	var failures []outbox.Failure
	p.await(fmt.Sprintf("a failure of %q with %q", op, text), func() bool {
		failures = slices.DeleteFunc(p.events.failuresOf(op)[skip:], func(f outbox.Failure) bool { return !strings.Contains(f.Err.Error(), text) })
		return len(failures) > 0
	})
	return failures[0]
}

func (p *process) awaitHealthy() {
	p.shop.Helper()
	p.await("a status without an error", func() bool { return p.Status().Err == nil })
}

// result waits for Run's error.
func (p *process) result() error {
	p.shop.Helper()
	p.shop.await("Run to return", p.hasReturned)
	return p.err
}

func (p *process) stop() {
	p.shop.Helper()
	p.cancel()
	require.NoError(p.shop, p.result())
}

// crash lets nothing more leave the process: no abort, and no release of the lease.
func (p *process) crash() {
	p.sql.Inject(sqlfault.Fault{Action: sqlfault.FailBefore, Times: sqlfault.Forever})
	p.net.DownAll()
	p.cancel()
}

// crashAt starts the process, and returns once it has crashed at a statement.
func (p *process) crashAt(f sqlfault.Fault) {
	p.shop.Helper()
	f.OnHit = p.crash
	fault := p.sql.Inject(f)
	p.start()
	p.shop.awaitHit(fault)
}

// leaveUndeleted has a relay crash after it has committed the first batch of rows.
func (s *shop) leaveUndeleted(opts ...outbox.RelayOpt) {
	s.Helper()
	s.process(opts...).crashAt(sqlfault.Fault{Match: sqlDelete, Action: sqlfault.FailBefore})
}

// events records the calls of the hooks.
type events struct {
	mu       sync.Mutex
	failures []outbox.Failure
	stalls   []outbox.Failure // steps that are still running, which a slow machine can cause in any test
	commits  []outbox.Commit
	runs     []string
}

func (e *events) locked(do func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	do()
}

func (e *events) OnRelayFailure(f outbox.Failure) {
	list := pick(strings.Contains(f.Err.Error(), "still waiting for"), &e.stalls, &e.failures)
	e.locked(func() { *list = append(*list, f) })
}

func (e *events) OnRelayCommit(c outbox.Commit) {
	e.locked(func() { e.commits = append(e.commits, c) })
}

func (e *events) OnRelayStart(r *outbox.Relay) {
	e.locked(func() { e.runs = append(e.runs, "start "+r.Name()) })
}

func (e *events) OnRelayStop(r *outbox.Relay, err error) {
	e.locked(func() { e.runs = append(e.runs, fmt.Sprint("stop ", r.Name(), ": ", err)) })
}

// failuresOf returns those of an Op, or all.
func (e *events) failuresOf(op string) (failures []outbox.Failure) {
	e.locked(func() { failures = slices.Clone(e.failures) })
	return slices.DeleteFunc(failures, func(f outbox.Failure) bool { return op != "" && f.Op != op })
}

func (e *events) batchSizes() (sizes []int) {
	e.locked(func() {
		for _, c := range e.commits {
			sizes = append(sizes, c.Rows)
		}
	})
	return sizes
}

func (e *events) String() string {
	var errs []error
	e.locked(func() {
		for _, f := range slices.Concat(e.failures, e.stalls) {
			errs = append(errs, f.Err)
		}
	})
	return fmt.Sprint(errors.Join(errs[:min(len(errs), 12)]...))
}
