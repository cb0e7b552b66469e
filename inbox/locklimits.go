package inbox

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/ktxn/ktxn/outbox"
)

// These statements lower and restore the timeouts for row locks and for table locks. A timeout that the application's
// function has changed is not restored.
const (
	lowerTimeouts = `SET @ktxn_row_wait = @@innodb_lock_wait_timeout, @ktxn_table_wait = @@lock_wait_timeout, ` +
		`innodb_lock_wait_timeout = CAST(least(@@innodb_lock_wait_timeout, %[1]s) AS SIGNED), ` +
		`lock_wait_timeout = CAST(least(@@lock_wait_timeout, %[1]s) AS SIGNED)`
	restoreTimeouts = `SET innodb_lock_wait_timeout = CAST(if(@@innodb_lock_wait_timeout = %[1]s, @ktxn_row_wait, @@innodb_lock_wait_timeout) AS SIGNED), ` +
		`lock_wait_timeout = CAST(if(@@lock_wait_timeout = %[1]s, @ktxn_table_wait, @@lock_wait_timeout) AS SIGNED)`
	killConnection = `KILL CONNECTION connection_id()`
)

// lockLimits lowers the lock timeouts of a MySQL connection for one transaction, since MySQL has no SET LOCAL.
//
// When a transaction's context is done, database/sql rolls back and returns the connection to the pool,
// where the application would inherit the timeouts. So the transaction has its own context, which is
// canceled only after they are restored.
type lockLimits struct {
	cancel  func()      // cancels the transaction's context
	unwatch func() bool // stops waiting for the call's context, and returns false if that is done
	undo    func()      // restores the timeouts, at most once; nil if they were not lowered
}

// newLockLimits returns the context with which to begin a transaction, and the limits for that transaction.
func newLockLimits(ctx context.Context) (context.Context, *lockLimits) {
	txCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	return txCtx, &lockLimits{cancel: cancel, unwatch: context.AfterFunc(ctx, cancel)}
}

// limitLockWaits lowers the connection's lock timeouts to d, rounded down to whole seconds. MySQL, unlike MariaDB,
// allows no less than one second. When ctx is done, the timeouts are restored, and the transaction's context is
// canceled after that, or after one second at the latest.
func (l *lockLimits) limitLockWaits(ctx context.Context, tx outbox.Tx, d time.Duration) error {
	wasWatching := l.unwatch()
	if !wasWatching {
		return context.Cause(ctx)
	}
	l.restore()
	// Only MariaDB runs the comments. It has max_statement_time, and allows 0.
	seconds := fmt.Sprintf("greatest(least(%[1]d, %[1]d /*M! , if(@@max_statement_time > 0, floor(@@max_statement_time / 2), %[1]d) */), 1 /*M! - 1 */)", d/time.Second)
	if _, err := tx.ExecContext(ctx, fmt.Sprintf(lowerTimeouts, seconds)); err != nil {
		return err
	}
	undo := sync.OnceFunc(func() {
		ctx := context.WithoutCancel(ctx) // it is part of Commit or Rollback, which take no context either
		if _, err := tx.ExecContext(ctx, fmt.Sprintf(restoreTimeouts, seconds)); err != nil {
			_, _ = tx.ExecContext(ctx, killConnection)
		}
	})
	l.undo = undo
	l.unwatch = context.AfterFunc(ctx, func() {
		// undo waits for a running statement, which with GORM ends only with the transaction's context.
		timer := time.AfterFunc(time.Second, l.cancel)
		defer timer.Stop()
		undo()
		l.cancel()
	})
	return nil
}

// restore gives the connection its timeouts back, or else closes it. l may be nil.
func (l *lockLimits) restore() {
	if l != nil && l.undo != nil {
		l.undo()
	}
}

// close stops watching the call's context, and cancels the transaction's.
func (l *lockLimits) close() {
	l.unwatch()
	l.cancel()
}
