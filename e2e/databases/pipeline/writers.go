package pipeline

import (
	"context"
	"database/sql"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
)

const (
	maxOrdersPerTx = 9
	rollBackOneIn  = 20
	// A writer that lingers before it commits lets the relay send higher IDs first.
	lingerOneIn = 200
	linger      = 40 * time.Millisecond
)

// allow lets the writers continue until they have committed that many orders.
func (r *run) allow(total int) {
	for ; r.allowed < min(total, r.cfg.Rows); r.allowed++ {
		r.permits <- struct{}{}
	}
}

// takePermits waits for one permit, and takes up to limit. It returns 0 if ctx is done.
func (r *run) takePermits(ctx context.Context, limit int) int {
	select {
	case <-r.permits:
	case <-ctx.Done():
		return 0
	}
	for n := 1; n < limit; n++ {
		select {
		case <-r.permits:
		default:
			return n
		}
	}
	return limit
}

// write commits an order for each permit that it gets, until ctx is done.
func (r *run) write(ctx context.Context, rng *rand.Rand) {
	for ctx.Err() == nil {
		n := r.takePermits(ctx, 1+rng.IntN(maxOrdersPerTx))
		lingerOrRollBack := func(order) error {
			if rng.IntN(lingerOneIn) == 0 {
				wait.Sleep(ctx, linger)
			}
			if rng.IntN(rollBackOneIn) == 0 {
				r.count(RolledBack, n)
				return errRolledBack
			}
			return nil
		}
		if r.retry(ctx, func() error {
			return r.addOrders(ctx, lateAccounts+rng.IntN(accounts-lateAccounts), n, lingerOrRollBack)
		}) {
			r.written.Add(int64(n))
		}
	}
}

// retry reports whether a writer's transaction has committed before ctx was done.
func (r *run) retry(ctx context.Context, transact func() error) bool {
	for ctx.Err() == nil {
		err := transact()
		if err == nil {
			return true
		}
		if !errors.Is(err, errRolledBack) && wait.Sleep(ctx, 200*time.Millisecond) {
			r.count(writerFailures, 1)
			r.lastWriterErr.Store(&err)
		}
	}
	return false
}

var errRolledBack = errors.New("rolled back on purpose")

// addOrders returns nil if and only if the orders are committed, unless ctx is done.
func (r *run) addOrders(ctx context.Context, account, n int, beforeCommit func(first order) error) error {
	r.writing.RLock()
	defer r.writing.RUnlock()
	tx, err := r.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() //nolint:errcheck // it fails after a commit
	first := order{ID: r.lastID.Add(int64(n)) - int64(n) + 1, Account: account}
	last, err := r.db.number(ctx, tx, first.Account, n)
	if err != nil {
		return err
	}
	first.Seq = last - int64(n) + 1
	if _, err := tx.ExecContext(ctx, r.db.bind(`INSERT INTO ledger VALUES (?, ?, ?, ?)`), first.ID, first.Account, first.Seq, n); err != nil {
		return err
	}
	var records []*kgo.Record
	for i := range int64(n) {
		o := order{first.ID + i, first.Account, first.Seq + i}
		records = append(records, message{Order: o}.record(r.names.orders(), o.headers()))
	}
	if err := r.orders.Add(ctx, tx, records...); err != nil {
		return err
	}
	if err := beforeCommit(first); err != nil {
		return err
	}
	if err = tx.Commit(); err == nil {
		return nil
	}
	r.count(commitsInDoubt, 1)
	for wait.Sleep(ctx, 200*time.Millisecond) {
		switch lookupErr := r.findInLedger(ctx, first); {
		case lookupErr == nil:
			return nil
		case errors.Is(lookupErr, sql.ErrNoRows):
			return err
		}
	}
	return err
}

// findInLedger takes the account's lock first, because the commit in doubt may still be running.
func (r *run) findInLedger(ctx context.Context, o order) error {
	tx, err := r.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback() //nolint:errcheck // it has changed nothing
	if _, err := r.db.number(ctx, tx, o.Account, 0); err != nil {
		return err
	}
	return tx.QueryRowContext(ctx, r.db.bind(`SELECT id FROM ledger WHERE id = ?`), o.ID).Scan(new(int64))
}
