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
// So the inbox tries whether one of Begin's transactions sees a row that another commits after its first SELECT.

// isolation is what a handler knows of its transactions' level. Its zero value is ready for use.
type isolation struct {
	level atomic.Int32

	trying  sync.Mutex // guards retryAt, and is never waited for
	retryAt time.Time
	warning sync.Once
}

const (
	levelUnknown int32 = iota
	levelStrict
	levelWeakByBegin   // the session's level is strict
	levelWeakBySession // or by both; other connections of the pool may differ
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

func (h *handler) dependsOnIsolation() bool {
	return h.box.table.Dialect == sqltext.MySQL && !h.box.batchesAtAnyIsolation
}

// mayBatch precedes a transaction that could have several records.
func (c *call) mayBatch(ctx context.Context) bool {
	h := c.handler
	if !h.dependsOnIsolation() {
		return true
	}
	if is := &h.isolation; is.level.Load() == levelUnknown && is.trying.TryLock() {
		defer is.trying.Unlock()
		if !time.Now().Before(is.retryAt) {
			if level, err := h.tryIsolation(ctx); ctx.Err() == nil {
				is.retryAt = time.Now().Add(retrialAfter)
				c.setLevel(level, err)
			}
		}
	}
	return h.isolation.level.Load() >= levelWeakByBegin
}

// confirmBatch reports whether tx has the level that the trial has found.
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

func (c *call) setLevel(level int32, cause error) {
	is := &c.handler.isolation
	if is.level.Store(level); level >= levelWeakByBegin || c.Loop() == nil {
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

// trialTime leaves the call half of its remaining time. A trial that ends with its call proves nothing, so the next call
// repeats it. At SERIALIZABLE, every call with a short HandlerTimeout would then time out.
func trialTime(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(trialTimeout, time.Until(deadline)/2)
	}
	return trialTimeout
}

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
	switch err := errors.Join(errSeen, errWeak, h.commitAlone(ctx, `DELETE FROM {} WHERE `+trialRow, id)); {
	case err != nil:
		return levelUnknown, err
	case seen == 0:
		return levelStrict, nil
	case weak == 0:
		return levelWeakByBegin, nil
	}
	return levelWeakBySession, nil
}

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
