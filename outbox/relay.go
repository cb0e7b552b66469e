package outbox

import (
	"context"
	"database/sql"
	"sync"
	"sync/atomic"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/netclient"
)

// A relay cannot commit to Kafka and delete from SQL atomically. If it crashes between the two, the
// next relay finds rows that were sent already. Each Kafka transaction therefore includes a receipt
// that lists its rows. After any doubt, a relay reads the committed receipts and deletes their rows
// before it sends more. The state table holds the number (batch) and offset (position) of the last
// receipt whose rows are deleted.
//
// Comments and tests cite these rules by number:
//
//  1. Select the lowest IDs, and never give up on an ID without proof. Row 7 may commit after row 8 was
//     sent, and a plain cursor would have passed it. See floor.go.
//  2. Commit the rows and their receipt together, and only then delete. A crash after an early deletion
//     would lose the rows, and a crash before a separate receipt would duplicate them. If Produce rejects a row
//     that the receipt lists, fail the transaction, or the row would be deleted unsent.
//  3. To recover: read the state, Initialize, commit a start record, read the receipts up to that
//     record, and delete their rows. If the receipts were read earlier, a predecessor's last commit
//     could become visible afterward, and its rows would be sent again.
//  4. After any error, or if Begin changes the identity, drop the session and the selected rows, and
//     recover. Otherwise a relay would repeat a commit whose response was lost, or wake up from a
//     freeze and send rows that its successor has sent.
//  5. Delete by ID and nonce. A restored database gives old IDs to new rows, and an old receipt would
//     delete those rows unsent.
//  6. Advance the state after the deletion, on the same connection, and only from the previous batch.
//     Otherwise a database failover could lose the deletion but keep the advance, and no recovery would
//     delete those rows.
//  7. Select the state's batch along with the rows, and recover if it is not the expected one. A
//     failover to a lagging replica brings deleted rows back, and they would be sent again.
//  8. If a receipt is missing, reread the state, and stop if it is unchanged. Continuing would send
//     duplicates unnoticed. If the state has changed, this relay was merely frozen while another one
//     advanced, and need not stop.
//  9. Reject a name other than the stored one. Two names are two transactional IDs, which do not fence
//     each other, so both relays could send the same rows.
//  10. Hold no row lock or advisory lock between statements. A relay that froze with one would block its
//     successor.
//  11. Take over only when the heartbeat has stood still for a lease. Otherwise relays would stay
//     correct, but keep fencing each other.
//  12. Look topics up at most a second before a batch, and skip those that are missing, forbidden,
//     partly offline or short of replicas. One record for such a topic would stall all others. Keep
//     it skipped until a lookup shows it writable, or many such topics would take turns filling each batch.
//  13. After a rejection, sift the batches: divide them within the transaction until a row fails alone, and
//     commit without it. An abort for each such row would write the others again and again. Hold back the
//     later rows with its key, or they would overtake it before PutBack. Set it aside only after the
//     commit, or it could hold back the earlier ones too.
//  14. Check that a write has had its effect. Under row-level security, a DELETE can succeed and delete
//     nothing. If the state advanced then, each poll would send those rows again.
//  15. Discard a connection that is read-only. After a failover it may lead to the former primary, and
//     the pool would hand it out forever.
//  16. Read the table in pages. Under a statement_timeout, a relay with a backlog would otherwise never start.
//  17. Use READ COMMITTED. A SERIALIZABLE poll conflicts with every transaction that adds a row, and
//     PostgreSQL may fail that transaction.
//  18. Use rows that were read ahead only if the table has no row below them once the last batch is deleted,
//     and no gap was proved final in between. They could otherwise overtake a row that has committed late, or
//     has been rejected. See ahead.go.
//
// These alternatives were rejected:
//
//   - A stored PreparedTxn or a group's offset could replace the receipts. But either can lose the
//     outcome after seven days, and neither repairs a restored database.
//   - Numbering the rows in SQL before sending them halves the throughput, and needs a second fence.
//   - LISTEN could replace polling. But it is not available through database/sql, and NOTIFY serializes
//     the commits of all writers.

// Relay sends the rows of an outbox to Kafka, and deletes them. Create one with [Box.Relay]. Its
// methods are safe for concurrent use.
type Relay struct {
	name       string
	cfg        relayConfig
	store      *store
	nc         *netclient.Client
	tc         *transport.Client
	propagator Propagator

	isRunning atomic.Bool
	warnings  transport.Warnings // chooses the log level of a failure that recurs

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

// configure validates the arguments of Box.Relay, and sets the relay's config, store and propagator.
func (r *Relay) configure(s *store, propagator Propagator, opts []RelayOpt) (err error) {
	switch {
	case r.tc == nil:
		return invalidf("the netclient is nil")
	case !request.IsValidTopic(r.name):
		return invalidf("the name %.300q must be that of a topic: up to %d ASCII letters, digits, dots, underscores and hyphens", r.name, request.MaxTopicLen)
	}
	r.cfg, err = readRelayOpts(opts)
	if err != nil {
		return err
	}
	r.store = s
	r.propagator = propagator
	transport.CallHooks(r.tc, func(p Propagator) {
		if r.propagator == nil {
			r.propagator = p
		}
	})
	// Creating a sender validates the options of its session and producers.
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
// one relay is active, and the others stand by. A standby takes over when the active relay stops, dies,
// or keeps failing for the duration of the [Lease].
//
// When ctx is canceled, Run finishes or aborts its batch and releases the lease, so a standby takes over within
// about a second. Unsent rows stay in the table.
//
// Run waits out outages of the database and of Kafka, and missing tables, topics and permissions. It shows
// them in [Relay.Status], the log and [HookFailure]. It returns early only with an [*Error] that wraps
// [ErrReceiptsLost], [ErrOtherName], [ErrVersion], [ErrConfig] or [ErrRunning], or if the netclient is
// closed or the brokers do not allow the [Timeout] as a transaction timeout. It may be called again after it
// has returned.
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

// fail wraps err in an *Error with the relay's name.
func (r *Relay) fail(op string, err error) error { return &Error{Op: op, Relay: r.name, Err: err} }
