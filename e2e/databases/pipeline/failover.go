package pipeline

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
)

// Failover is what the promotion of a lagging replica has cost.
type Failover struct {
	// LostOrders is how many committed orders the replica lacked. Of those, PublishedOrders stay in Kafka, and
	// must be billed once like any other.
	LostOrders, PublishedOrders int
	// UndoneBills is how many published bills belong to lost transactions. Only their orders have a second bill.
	UndoneBills int
	// Rewinds has an entry for each time that a partition was rewound.
	Rewinds []Rewind
}

// loss is the difference between the primary and the promoted replica. The zero value means no failover.
type loss struct {
	at       time.Time       // when neither accepted the workers' writes
	orders   map[int64]order // that only the primary had
	balances map[int]balance // of the replica
}

// withoutUndone removes the bills of lost transactions, but only one for each order.
func (l loss) withoutUndone(bills []*kgo.Record) (kept []*kgo.Record, removed int) {
	undone := make(map[int64]bool)
	for _, r := range bills {
		var m message
		if r.Timestamp.Before(l.at) && json.Unmarshal(r.Value, &m) == nil && m.Balance.Applied > l.balances[m.Order.Account].Applied && !undone[m.Order.ID] {
			undone[m.Order.ID] = true
		} else {
			kept = append(kept, r)
		}
	}
	return kept, len(undone)
}

// accountedFor returns how many orders have arrived in a topic, or were lost before a relay sent them.
func (r *run) accountedFor(topic string) int {
	n := r.reader.distinct(topic)
	for id := range r.loss.orders {
		if !r.reader.has(r.names.orders(), id) {
			n++
		}
	}
	return n
}

// feedUntil keeps orders coming until a condition holds. Those count as progress, so it has its own timeout.
func (r *run) feedUntil(ctx context.Context, holds func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, 2*stallTimeout)
	defer cancel()
	for !holds() && wait.Sleep(ctx, 250*time.Millisecond) {
		r.allowOneIfIdle(r.names.orders())
	}
	return context.Cause(ctx)
}

// prepareFailover waits until each partition has marks. The loss of all of a partition's marks looks like
// their deletion, which the inbox must not report.
func (r *run) prepareFailover(ctx context.Context) error {
	r.frozen.Wait() // the members will have to shut down
	return r.feedUntil(ctx, func() bool {
		offsets := r.groupOffsets(ctx)
		return slices.Min(offsets[:]) > 0
	})
}

// failOver promotes the disconnected replica once the group has committed orders that it lacks, and repairs
// the loss.
func (r *run) failOver(ctx context.Context) error {
	lastID := r.lastID.Load()
	r.allow(r.allowed + minRowsPerFault/2)
	if err := r.feedUntil(ctx, func() bool {
		offsets := r.groupOffsets(ctx)
		return slices.ContainsFunc(r.reader.recordsOf(r.names.orders()), func(record *kgo.Record) bool {
			var m message
			return record.Offset < offsets[record.Partition] && json.Unmarshal(record.Value, &m) == nil && m.Order.ID > lastID
		})
	}); err != nil {
		return fmt.Errorf("waiting for the replica to lag: %w", err)
	}
	r.alerts.expect(true)
	defer r.alerts.expect(false)
	if err := r.promote(ctx); err != nil {
		return fmt.Errorf("promoting the replica: %w", err)
	}
	r.db.closeIdleConnections()
	r.cfg.Log("the replica is promoted, and lacks %d orders", len(r.loss.orders))
	return r.repair(ctx)
}

// promote pauses the writers, so that the primary's ledger is final. The relays and members keep running.
func (r *run) promote(ctx context.Context) error {
	r.writing.Lock()
	defer r.writing.Unlock()
	orders, err := r.db.ledger(ctx)
	if err != nil {
		return err
	}
	database, err := r.replica.Promote(ctx, r.database)
	if err != nil {
		return err
	}
	promoted, err := openTables(database)
	if err != nil {
		return err
	}
	survivors, ledgerErr := promoted.ledger(ctx)
	balances, balancesErr := promoted.balances(ctx)
	// If new orders reused the numbers of lost ones, the order in the topics could not be verified.
	_, err = promoted.ExecContext(ctx, `UPDATE accounts SET seq = seq + $1`, len(orders))
	if err := errors.Join(ledgerErr, balancesErr, err, promoted.Close()); err != nil {
		return err
	}
	maps.DeleteFunc(orders, func(id int64, o order) bool { return survivors[id] == o })
	r.loss = loss{time.Now(), orders, balances}
	return r.replica.ReplacePrimary(ctx)
}
