package publisher

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// transactionalIDs is the size of a publisher's pool. Most of the IDs are a reserve: an ID that has written to a
// stalled partition can begin no transaction until that partition has accepted its marker.
const transactionalIDs = 32

// Publisher commits the records of concurrent calls in shared transactions. Create one per
// process with [New]. It is safe for concurrent use.
type Publisher struct {
	pool       *txnsession.Pool
	preview    *writer.Preview
	quarantine *quarantine
	scouts     *scouts
	buffer     *buffer
	queue      *queue
	runner     *runner
	log        kgo.Logger
	timeout    time.Duration // RecordDeliveryTimeout; 0 for none

	mu            sync.Mutex // guards what follows
	isInitialized bool
	isClosed      bool
	calls         int           // how many calls of Publish are running
	drained       chan struct{} // closed when isClosed is true and calls is 0
}

// New returns a publisher with the transactional IDs prefix-0 to prefix-31. It does no I/O;
// Initialize does. Give each process its own prefix, and the same one after a restart, as for
// [txnsession.NewPool].
func New(nc *netclient.Client, prefix string, opts ...Opt) (*Publisher, error) {
	const op = "new"
	var cfg config
	for _, o := range opts {
		if o == nil {
			return nil, ownError(&txnsession.Error{Op: op, Err: errors.New("an option is nil")})
		}
		o.apply(&cfg)
	}
	limits, source, err := door.PackageOf[*producer.Producer]().ReadOptions(cfg.producerOpts)
	if err != nil {
		return nil, ownError(&txnsession.Error{Op: op, Err: err})
	}
	pool, err := txnsession.NewPool(nc, prefix, transactionalIDs, cfg.sessionOpts...)
	if err != nil {
		return nil, err
	}

	tc := door.Of(nc)
	longestID := fmt.Sprint(prefix, "-", transactionalIDs-1)
	p := &Publisher{
		pool:       pool,
		preview:    writer.NewPreview(tc, longestID, limits, source),
		quarantine: newQuarantine(tc.Logger(), prefix),
		scouts:     newScouts(door.Of(pool).Lending().Done()),
		buffer:     newBuffer(limits.MaxBufferedRecords, limits.MaxBufferedBytes),
		log:        tc.Logger(),
		timeout:    limits.RecordTimeout,
		drained:    make(chan struct{}),
	}
	p.runner = &runner{pool: pool, producerOpts: cfg.producerOpts, quarantine: p.quarantine, scouts: p.scouts}
	p.queue = &queue{run: p.runner.runShared}
	return p, nil
}

// Initialize takes over the publisher's transactional IDs: it fences their previous owner, and
// aborts the transactions that are open. Call it before Publish. Its errors are those of
// [txnsession.Pool.Initialize]. After a success, further calls do nothing.
func (p *Publisher) Initialize(ctx context.Context) error {
	began := time.Now()
	if err := p.pool.Initialize(ctx); err != nil {
		return err
	}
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
	bounded, cancel := wait.CloseContext(ctx)
	defer cancel()
	select {
	case <-p.drained:
		return p.pool.Close(ctx)
	case <-bounded.Done():
		return p.pool.Close(bounded) // the aborts get 2 s, and are not logged as forgotten commits
	}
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
