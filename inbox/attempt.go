package inbox

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/outbox"
)

// batchLockWait is how long a transaction waits for a lock while it holds those of other records (rule 11 in call.go).
// It is far below the second after which PostgreSQL looks for a deadlock. InnoDB looks immediately, so it
// matters that this is rounded down to 0 s on MariaDB.
//
// MySQL's minimum is 1 s. There, a deadlock rolls back the application's smaller transaction, and the batch gets its
// lock without an error. These remedies prevent most such deadlocks, but were rejected because they also slow down
// an inbox that has no conflicts. An application can make that trade with txnloop.MaxRecords.
//
//   - A shorter time limit for every batch adds commits.
//   - An unusually slow record could count as a conflict. But a busy CPU or a slow service looks like a lock wait.
//   - Innodb_row_lock_current_waits could show that a batch blocks others. But it counts the waits of the whole
//     server, and the tables that name the blocker need privileges.
const batchLockWait = 25 * time.Millisecond

// attempt is one SQL transaction of a call, with what has to be undone when it ends.
type attempt struct {
	transaction
	dialect sqltext.Dialect
	release func()      // ends the turn on SQLite, and the transaction's context on MySQL
	limits  *lockLimits // set only on MySQL
	canary  *canary     // set only on MySQL, from before the function's first call until the commit

	applied       int  // the number of records for which the application's function has succeeded
	hasShortWaits bool // a wait for a lock fails before the call times out
}

// newAttempt begins a transaction. The caller must close it.
func (h *handler) newAttempt(ctx context.Context) (_ *attempt, err error) {
	a := &attempt{dialect: h.box.table.Dialect, release: func() {}}
	switch a.dialect {
	case sqltext.SQLite:
		a.release, err = h.pace.turns.take(ctx)
		if err != nil {
			return nil, err
		}
		a.hasShortWaits = true // the function has the only lock
	case sqltext.MySQL:
		ctx, a.limits = newLockLimits(ctx)
		a.release = a.limits.close
	case sqltext.Postgres:
	}
	a.transaction, err = h.begin(ctx)
	if err != nil {
		a.release()
		return nil, err
	}
	return a, nil
}

// Commit restores the connection's lock timeouts, and then commits.
func (a *attempt) Commit() error {
	a.limits.restore()
	return a.Tx.Commit()
}

// Rollback restores the connection's lock timeouts, and then rolls back.
func (a *attempt) Rollback() error {
	a.limits.restore()
	return a.Tx.Rollback()
}

// close rolls the transaction back unless it has ended, and releases what newAttempt has acquired.
func (a *attempt) close() {
	_ = a.Rollback()
	a.release()
}

// limitLockWaits lowers the lock timeout to d until the transaction ends. A shorter one stays. It is at most
// half of the statement timeout, whose error would not say that a lock was the cause.
func (a *attempt) limitLockWaits(ctx context.Context, d time.Duration) (err error) {
	switch a.dialect {
	case sqltext.Postgres:
		const lower = `SELECT set_config('lock_timeout', ceil(1000 * extract(epoch FROM least($1::text::interval, ` +
			`nullif(current_setting('lock_timeout')::interval, '0'), nullif(current_setting('statement_timeout')::interval, '0') / 2)))::text, true)`
		_, err = a.ExecContext(ctx, lower, strconv.FormatInt(max(d.Milliseconds(), 1), 10)+"ms")
	case sqltext.MySQL:
		err = a.limits.limitLockWaits(ctx, a.Tx, d)
	case sqltext.SQLite:
	}
	if err != nil {
		return fmt.Errorf("setting the lock timeout: %w", err)
	}
	a.hasShortWaits = true
	return nil
}

// disconnect makes the server close the transaction's connection. A pool would otherwise keep its
// connections to a demoted primary forever, and a Begin function offers no other way to discard one.
func disconnect(ctx context.Context, tx outbox.Tx, d sqltext.Dialect) {
	switch d {
	case sqltext.Postgres:
		_, _ = tx.ExecContext(ctx, `ROLLBACK AND CHAIN`) // a failed transaction accepts no query
		_, _ = tx.ExecContext(ctx, `SELECT pg_terminate_backend(pg_backend_pid())`)
	case sqltext.MySQL:
		_, _ = tx.ExecContext(ctx, killConnection)
	case sqltext.SQLite:
	}
}
