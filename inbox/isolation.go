package inbox

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/outbox"
)

// Rule 16: on InnoDB, let records share a transaction only at READ COMMITTED or below.
//
// At REPEATABLE READ, a transaction's first plain SELECT takes its snapshot. Suppose that the function locks a show's
// row, counts its reservations, and inserts one. Alone, it counts after the lock. As the second record of a transaction,
// it counts in the first record's snapshot, and sells a seat that has been sold since. PostgreSQL takes the snapshot at
// the marks' INSERT, so a function that is correct there cannot rely on a lock coming first.
//
// A transaction's level can differ from the session's, and the tables that show it need privileges and may be out of date.
// So the inbox runs a trial: does one of Begin's transactions see a row that another commits after its first SELECT?
// The trial needs two connections. It gets two seconds, and at most half of the time that the handler call has left. If it
// fails, as at SERIALIZABLE or with a pool of one connection, the inbox does not batch, and tries again after a minute.

// isolation is what a handler knows of its transactions' level. Its zero value is ready for use.
type isolation struct {
	level atomic.Int32 // one of the constants below

	trying  sync.Mutex // held during a trial; guards retryAt, and is never waited for
	retryAt time.Time  // the earliest time for the next trial
	warning sync.Once  // logs that records get a transaction each
}

// A level is weak if it is READ COMMITTED or below, and otherwise strict. Only a weak one allows batches.
const (
	// levelUnknown means that no trial has reached a result.
	levelUnknown int32 = iota
	// levelStrict means that the trial's transaction, or a later connection, had a strict level.
	levelStrict
	// levelWeakByBegin means that the session's level is strict, but the Begin function chooses a weak one.
	levelWeakByBegin
	// levelWeakBySession means that the session's level is weak too. Other connections of the pool may differ, so
	// confirmBatch queries the level for each batch.
	levelWeakBySession
)

const (
	// trialTimeout ends a trial at SERIALIZABLE, where the SELECT blocks the INSERT, and one for which the pool has no
	// second connection.
	trialTimeout = 2 * time.Second
	retrialAfter = time.Minute

	// trialRow is a stored format, because it stays in the table if the process dies, or if the trial is canceled or
	// fails before its DELETE has committed. No group has an empty name.
	trialRow = `"group" = '' AND topic = '(isolation v1)' AND "partition" = 0 AND "offset" = ? AND hash_v1 = 0`
	// The first comment is for MySQL, and the second for MariaDB.
	selectWeakSession = `SELECT 1 INTO @ktxn_inbox FROM DUAL WHERE concat('' /*!50720 , @@transaction_isolation */ /*M! , @@tx_isolation */) LIKE 'READ-%'`
)

// dependsOnIsolation reports whether the isolation level decides if records may share a transaction.
func (h *handler) dependsOnIsolation() bool {
	return h.box.table.Dialect == sqltext.MySQL && !h.box.batchesAtAnyIsolation
}

// mayBatch reports whether the next transaction may have several records. If the isolation level matters and is
// unknown, it may first run a trial.
func (c *call) mayBatch(ctx context.Context) bool {
	h := c.handler
	if !h.dependsOnIsolation() {
		return true
	}
	if h.isolation.level.Load() == levelUnknown {
		c.runTrialIfDue(ctx)
	}
	return h.isolation.level.Load() >= levelWeakByBegin
}

// runTrialIfDue runs a trial and stores its result, unless another call is running one or the last was too recent.
func (c *call) runTrialIfDue(ctx context.Context) {
	is := &c.handler.isolation
	if !is.trying.TryLock() {
		return
	}
	defer is.trying.Unlock()
	if time.Now().Before(is.retryAt) {
		return
	}
	level, err := c.handler.tryIsolation(ctx)
	if ctx.Err() != nil {
		return // a trial that has ended with its call proves nothing
	}
	is.retryAt = time.Now().Add(retrialAfter)
	c.setLevel(level, err)
}

// confirmBatch reports whether tx has the weak level that the trial has found. If its connection has a strict one, the
// handler stops batching.
func (c *call) confirmBatch(ctx context.Context, tx outbox.Tx) (bool, error) {
	h := c.handler
	if !h.dependsOnIsolation() || h.isolation.level.Load() == levelWeakByBegin {
		return true, nil
	}
	weak, err := h.box.exec(ctx, tx, selectWeakSession)
	if err == nil && weak == 0 {
		c.setLevel(levelStrict, nil)
	}
	return weak > 0, retriable("mark", err)
}

// setLevel stores the isolation level, and warns once if it allows no batches. cause is the error of a failed trial.
func (c *call) setLevel(level int32, cause error) {
	is := &c.handler.isolation
	is.level.Store(level)
	if level >= levelWeakByBegin || c.Loop() == nil {
		return
	}
	is.warning.Do(func() {
		keyvals := []any{"group", c.Loop().Group}
		if cause != nil {
			keyvals = append(keyvals, "err", cause)
		}
		c.Loop().Transport.LoggerOf("inbox").Log(kgo.LogLevelWarn, "each record gets its own SQL transaction, because the isolation level is above READ COMMITTED or unknown; "+
			"for faster batches, begin at READ COMMITTED, or set inbox.BatchAtAnyIsolation if the function can share a snapshot", keyvals...)
	})
}

// trialTime returns the time limit for a trial, which leaves the call half of its remaining time. A trial that ends with
// its call proves nothing, so the next call repeats it. At SERIALIZABLE, every call with a short HandlerTimeout would
// then time out.
func trialTime(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(trialTimeout, time.Until(deadline)/2)
	}
	return trialTimeout
}

// tryIsolation runs the trial. One transaction selects a row, a second inserts and commits it, and the first selects it
// again. The level is weak if it then sees the row.
func (h *handler) tryIsolation(ctx context.Context) (level int32, _ error) {
	ctx, cancel := context.WithTimeout(ctx, trialTime(ctx))
	defer cancel()
	tx, err := h.beginOwn(ctx)
	if err != nil {
		return levelUnknown, err
	}
	defer func() { _ = tx.Rollback() }()
	const selectRow = `SELECT 1 INTO @ktxn_inbox FROM {} WHERE ` + trialRow
	id := rand.Int64()
	if _, err := h.box.exec(ctx, tx, selectRow, id); err != nil {
		return levelUnknown, err
	}
	if err := h.commitAlone(ctx, `INSERT`+markColumns+`VALUES ('', '(isolation v1)', 0, ?, 0)`, id); err != nil {
		return levelUnknown, err
	}
	seen, errSeen := h.box.exec(ctx, tx, selectRow, id)
	weak, errWeak := h.box.exec(ctx, tx, selectWeakSession)
	errDelete := h.commitAlone(ctx, `DELETE FROM {} WHERE `+trialRow, id)
	err = errors.Join(errSeen, errWeak, errDelete)
	switch {
	case err != nil:
		return levelUnknown, err
	case seen == 0:
		return levelStrict, nil
	case weak == 0:
		return levelWeakByBegin, nil
	}
	return levelWeakBySession, nil
}

// commitAlone runs one statement in a transaction of its own, and commits it. id is the statement's parameter.
func (h *handler) commitAlone(ctx context.Context, statement string, id int64) error {
	tx, err := h.beginOwn(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }()
	if _, err := h.box.exec(ctx, tx, statement, id); err != nil {
		return err
	}
	return tx.Commit()
}
