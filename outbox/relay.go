package outbox

import (
	"context"
	"database/sql"
	"sync"
	"sync/atomic"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/topics"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/netclient"
)

// Relay sends the rows of an outbox to Kafka, and deletes them. Create one with [Box.Relay]. Its methods
// are safe for concurrent use.
//
// The numbered rules in this package's comments are those of docs/design.md.
type Relay struct {
	name       string
	cfg        relayConfig
	store      *store
	nc         *netclient.Client
	tc         *transport.Client
	propagator Propagator

	isRunning atomic.Bool
	warnings  transport.Warnings

	mu     sync.Mutex // guards what follows
	stats  Stats
	health health
}

// Relay returns a relay for the outbox in db, which must be the primary database. It does no I/O. With a
// pgxpool.Pool, get db from stdlib.OpenDBFromPool.
//
// name is the relay's transactional ID and the name of a topic for its receipts, which Run creates. It
// must be the same in all processes, must not change, and must not be used for anything else in the cluster,
// including another outbox.
func (b *Box) Relay(db *sql.DB, nc *netclient.Client, name string, opts ...RelayOpt) (*Relay, error) {
	r := &Relay{name: name, nc: nc, tc: door.Of(nc)}
	if err := b.withDB("relay", db, func(s *store) error { return r.configure(s, b.propagator, opts) }); err != nil {
		return nil, err
	}
	return r, nil
}

func (r *Relay) configure(s *store, propagator Propagator, opts []RelayOpt) (err error) {
	switch {
	case r.tc == nil:
		return invalidf("the netclient is nil")
	case !topics.IsName(r.name):
		return invalidf("the name %.300q must be that of a topic: up to %d ASCII letters, digits, dots, underscores and hyphens", r.name, topics.MaxName)
	}
	if r.cfg, err = readRelayOpts(opts); err != nil {
		return err
	}
	r.store, r.propagator = s, propagator
	transport.CallHooks(r.tc, func(p Propagator) {
		if r.propagator == nil {
			r.propagator = p
		}
	})
	sender, err := r.newSender()
	if err != nil {
		return invalidf("%w", err)
	}
	sender.close()
	return nil
}

// Name returns the relay's name.
func (r *Relay) Name() string { return r.name }

// Run relays until ctx is canceled, and then returns nil within 10 s. Run it in any number of processes:
// one is active, and another takes over when that one stops, dies, or keeps failing for a [Lease].
//
// Run waits out outages of the database and of Kafka, and missing tables, topics and permissions. It shows
// them in [Relay.Status], the log and [HookFailure]. It returns early only with an [*Error] that wraps
// [ErrReceiptsLost], [ErrOtherName], [ErrVersion], [ErrConfig] or [ErrRunning], or if the netclient is
// closed or the brokers do not allow the [Timeout]. It may be called again after it has returned.
func (r *Relay) Run(ctx context.Context) error {
	if r == nil || r.store == nil {
		return fail("run", invalidf("the Relay was not created by Box.Relay"))
	}
	if !r.isRunning.CompareAndSwap(false, true) {
		return r.fail("run", ErrRunning)
	}
	defer r.isRunning.Store(false)
	r.update(func() { r.health = health{lastCommit: r.health.lastCommit} })
	transport.CallHooks(r.tc, func(h HookRun) { h.OnRelayStart(r) })
	err := newWorker(r).run(ctx)
	if err != nil {
		r.report(Failure{Fatal: true, Err: err})
	}
	r.update(func() { r.health = health{lastCommit: r.health.lastCommit, err: err} })
	transport.CallHooks(r.tc, func(h HookRun) { h.OnRelayStop(r, err) })
	return err
}

func (r *Relay) fail(op string, err error) error { return &Error{Op: op, Relay: r.name, Err: err} }
