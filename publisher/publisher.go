package publisher

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// Publisher commits the records of concurrent calls in shared transactions. Create one per
// process with [New]. It is safe for concurrent use.
type Publisher struct {
	prefix     string
	tc         *transport.Client
	pool       *txnsession.Pool
	preview    *writer.Preview
	quarantine *quarantine
	scouts     *scouts
	buffer     *buffer
	queue      *queue
	runner     *runner
	timeout    time.Duration // RecordDeliveryTimeout; 0 for none
	waiters    waiters
	lifecycle  lifecycle

	mu            sync.Mutex // guards what follows
	isInitialized bool
	isClosed      bool
	calls         int           // how many calls of Publish are running
	drained       chan struct{} // closed when isClosed is true and calls is 0
}

// New returns a publisher with the transactional IDs prefix-0 to prefix-31, unless you set
// [Sessions]. It does no I/O; Initialize does. Give each process its own prefix, and the same one
// after a restart, as for [txnsession.NewPool].
func New(nc *netclient.Client, prefix string, opts ...Opt) (*Publisher, error) {
	const op = "new"
	cfg := config{sessions: defaultSessions}
	for _, o := range opts {
		if o == nil {
			return nil, ownError(&txnsession.Error{Op: op, Err: errors.New("an option is nil")})
		}
		o.apply(&cfg)
	}
	writerOpts, source, err := door.PackageOf[*producer.Producer]().ReadOptions(cfg.producerOpts)
	if err != nil {
		return nil, ownError(&txnsession.Error{Op: op, Err: err})
	}
	pool, err := txnsession.NewPool(nc, prefix, cfg.sessions, cfg.sessionOpts...)
	if err != nil {
		return nil, err
	}

	tc := door.Of(nc)
	longestID := fmt.Sprint(prefix, "-", cfg.sessions-1)
	limits := limitsFor(cfg.sessions)
	p := &Publisher{
		prefix:     prefix,
		tc:         tc,
		pool:       pool,
		preview:    writer.NewPreview(tc, longestID, writerOpts, source),
		quarantine: newQuarantine(tc.Logger(), prefix),
		scouts:     newScouts(limits, door.Of(pool).Lending().Done()),
		buffer:     newBuffer(writerOpts.MaxBufferedRecords, writerOpts.MaxBufferedBytes),
		timeout:    writerOpts.RecordTimeout,
		drained:    make(chan struct{}),
	}
	p.runner = &runner{pool: pool, tc: tc, preview: p.preview, producerOpts: cfg.producerOpts, quarantine: p.quarantine, scouts: p.scouts}
	p.queue = &queue{run: p.runner.runShared, maxRunning: limits.maxRunning}
	return p, nil
}

// Initialize takes over the publisher's transactional IDs: it fences their previous owner, and
// aborts the transactions that are open. Call it before Publish. After a success, further calls
// do nothing.
//
// After an error, call Initialize again or close the publisher. If the error is
// [txnsession.IsFatal], only a new publisher can succeed.
//
// Do not create a new publisher after [txnsession.IsFenced], whether Initialize, Publish or Err
// has reported it. Another process has taken over the prefix. A new publisher would fence that
// process and abort its transactions, and the two would keep fencing each other. The same holds
// for a fatal error that matches kerr.ProducerFenced, which means that a takeover cannot be
// ruled out.
func (p *Publisher) Initialize(ctx context.Context) error {
	began := time.Now()
	if err := p.pool.Initialize(ctx); err != nil {
		return withoutSessionAdvice(err)
	}
	p.lifecycle.reportOpen(p)
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isInitialized {
		p.runner.latency.assume(time.Since(began))
	}
	p.isInitialized = true
	return nil
}

// Close rejects new calls with [txnsession.ErrClosed], waits for the running ones, and closes
// the sessions. It waits for the calls until ctx is done, and for 10 s at most. If ctx is
// already done, they still get 2 s. A call that takes longer fails, or has an unknown outcome
// if its commit was sent.
//
// An error means that a transaction may stay open until it times out. The publisher is closed
// in any case. Close is idempotent, and does not close the netclient.
func (p *Publisher) Close(ctx context.Context) error {
	p.rejectNewCalls()
	defer p.lifecycle.reportClose(p)
	bounded, cancel := wait.CloseContext(ctx)
	defer cancel()
	select {
	case <-p.drained:
		return withoutSessionAdvice(p.pool.Close(ctx))
	case <-bounded.Done():
		return withoutSessionAdvice(p.pool.Close(bounded)) // the aborts get 2 s, and are not logged as forgotten commits
	}
}

// Err returns why the publisher has stopped for good, or nil. It sends no request and does not
// block, so a readiness probe can call it.
//
//   - After Close has begun, the error matches [txnsession.ErrClosed].
//   - Otherwise it is [txnsession.IsFatal]. With [txnsession.IsFenced], another process has taken
//     over the prefix. An idle publisher notices that within 20 s.
//
// Err is nil before Initialize, and during an outage, from which the publisher recovers
// automatically.
func (p *Publisher) Err() error {
	p.mu.Lock()
	isClosed := p.isClosed
	p.mu.Unlock()
	if isClosed {
		return ownError(&txnsession.Error{Op: opStopped, State: txnsession.StateClosed, Err: errClosed})
	}
	stopped, ok := errors.AsType[*txnsession.Error](door.Of(p.pool).Stopped())
	if !ok {
		return nil
	}
	stopped.Op = opStopped // each call of Stopped returns a new error
	return ownError(stopped)
}

func (p *Publisher) rejectNewCalls() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isClosed && p.calls == 0 {
		close(p.drained)
	}
	p.isClosed = true
}

// enter counts a call of Publish, or returns why the publisher takes none. After a success, the caller calls leave.
func (p *Publisher) enter() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.isClosed:
		return errClosed
	case !p.isInitialized:
		return errUninitialized
	}
	p.calls++
	return nil
}

func (p *Publisher) leave() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.calls--
	if p.isClosed && p.calls == 0 {
		close(p.drained)
	}
}
