package inbox

import (
	"cmp"
	"context"
	"database/sql"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
)

// Begin is a function that begins a SQL transaction. It returns the same transaction twice: as the type T
// that your function takes, and as an [outbox.Tx] for the inbox's own statements. The inbox calls it
// concurrently, also for trimming and checks. It must not begin the transaction with a context that is
// canceled sooner than ctx. On MySQL and MariaDB, it must choose the same isolation level each time.
//
// For database/sql, use [SQL]. For pgx, write:
//
//	func(ctx context.Context) (pgx.Tx, outbox.Tx, error) {
//		tx, err := pool.Begin(ctx)
//		return tx, outbox.Pgx(ctx, tx), err
//	}
type Begin[T any] func(ctx context.Context) (T, outbox.Tx, error)

// SQL returns a Begin for db, with the database's default isolation level. It returns nil if db is nil.
func SQL(db *sql.DB) Begin[*sql.Tx] {
	if db == nil {
		return nil
	}
	return func(ctx context.Context) (*sql.Tx, outbox.Tx, error) {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return nil, nil, err
		}
		return tx, tx, nil
	}
}

// Handler returns a handler for a loop in the Box's group. It calls handle for each record that has no
// mark, in a SQL transaction that also inserts the mark. What handle writes in that transaction takes
// effect exactly once. Anything else may be repeated, so produce records with [outbox.Box.Add].
//
// Several records share a transaction, so handle must neither commit it nor roll it back. handle must also
// return the error of every statement, because the database may have rolled the transaction back. handle
// gets a copy of the record, and a context with the record's trace.
//
// On MySQL and MariaDB, records share a transaction only at READ COMMITTED or below: see [BatchAtAnyIsolation].
//
// # Errors
//
// If handle returns an error or panics, the transaction is rolled back, and the loop retries the records as
// with [txnloop.Each]. To dead-letter a record immediately, return [Reject]. To delay it without a failure,
// return [txnloop.Postpone], which rolls back too. The following errors count as [txnloop.Retriable]:
//
//   - Lost connections, and errors of the inbox's own statements.
//   - Deadlocks, lock timeouts, serialization failures, and a busy or read-only database, provided that
//     handle returns or wraps the driver's error.
//
// A probe (see [txnloop.Tx.IsProbe]) is always rolled back. It may pass handle a record that has already
// taken effect.
//
// If an argument is invalid, or the loop's group is not the Box's, the first call ends Run with
// [ErrInvalid]. If the database and the group disagree about what has been processed, Run ends with
// [ErrDatabaseBehind] or [ErrTrimmed]. In a share group, or if you wrap the handler, ErrDatabaseBehind
// covers only effects that were committed during the current Run. In those cases, rewind the group yourself
// after you restore the database.
//
// # Slow records
//
// Pass the result directly to [txnloop.New]. After a second, or a quarter of the loop's HandlerTimeout if
// that is less, the handler then commits the finished records and leaves the rest to the next call. If you
// wrap it in another handler, each whole batch must finish within HandlerTimeout.
//
// # Trimming
//
// From its first call until Run returns, the handler deletes old marks in the background, as [Box.Trim]
// does.
func Handler[T any](box *Box, begin Begin[T], handle func(ctx context.Context, tx T, r *kgo.Record) error) txnloop.Handler {
	h := &handler{box: box, err: box.check()}
	switch {
	case h.err != nil:
	case begin == nil:
		h.err = invalidf("the Begin function or its database is nil")
	case handle == nil:
		h.err = invalidf("the function that handles records is nil")
	}
	h.begin = func(ctx context.Context) (transaction, error) {
		own, tx, err := begin(ctx)
		if err == nil && (tx == nil || tx == (*sql.Tx)(nil)) {
			err = invalidf("the Begin function has returned neither a transaction nor an error")
		}
		bound := func(ctx context.Context, r *kgo.Record) error { return handle(ctx, own, r) }
		return transaction{Tx: tx, handle: bound}, err
	}
	h.trimmer = &trimmer{box: box, begin: h.beginOwn}
	return loopcall.MayLeave(h.call, h.start)
}

// handler is the state behind a [Handler], which all of its calls share.
type handler struct {
	box *Box
	// begin calls the application's Begin, and binds the application's handle function to the new transaction.
	begin func(context.Context) (transaction, error)
	// err says why the arguments of Handler were invalid, or is nil.
	err error
	// trimmer deletes old marks in the background.
	trimmer *trimmer
	// pace learns from earlier calls how many records a transaction can finish in time. On SQLite, it also makes
	// the transactions take turns.
	pace pace
	// isolation remembers what the handler has learned about the isolation level of its transactions.
	isolation isolation

	// probeMisuse holds an ErrInvalid that a probe has found. A probe cannot end Run, so the next call does.
	probeMisuse atomic.Pointer[error]
	// progresses remembers, for each partition, the last mark that was committed and which checks have passed. Later
	// calls look for that mark to detect ErrDatabaseBehind, and skip the checks that they need not repeat.
	progresses progresses
}

// beginOwn begins a transaction without the application's function.
func (h *handler) beginOwn(ctx context.Context) (outbox.Tx, error) {
	if h.box.table.Dialect == sqltext.SQLite {
		if _, err := h.pace.turns.take(ctx); err != nil { // inOwnTx ends the turn by canceling ctx
			return nil, err
		}
	}
	tx, err := h.begin(ctx)
	return tx.Tx, err
}

// transaction is a SQL transaction, with the application's function bound to it.
type transaction struct {
	outbox.Tx
	handle func(context.Context, *kgo.Record) error
}

// call is the function that the loop calls with a batch of records.
func (h *handler) call(ctx context.Context, tx *txnloop.Tx, records []*kgo.Record) error {
	loopCall := door.Of(tx).TakeCall()
	c, err := h.newCall(loopCall, records)
	if err != nil {
		return loopCall.Misused(fail("handle", err))
	}
	if loop := loopCall.Loop(); loop != nil {
		h.trimmer.note(loop, c.marks, usesMetadata(loopCall))
	}
	return c.runChecked(ctx)
}

// newCall validates the records and the loop's group, computes the records' marks, and chooses the call's timeouts.
func (h *handler) newCall(loopCall loopcall.Call, records []*kgo.Record) (*call, error) {
	if h.err != nil {
		return nil, h.err
	}
	if slices.Contains(records, nil) {
		return nil, invalidf("a record is nil")
	}
	c := &call{handler: h, Call: loopCall, records: records, marks: make([]mark, len(records)), timeLimit: time.Second, idleTimeout: h.box.idleTimeout}
	for i, r := range records {
		r = loopCall.AsRead(r)
		m := markOf(r)
		m.topic = cmp.Or(m.topic, "-") // a test need not set it
		isNewTopic := i == 0 || m.topic != c.marks[i-1].topic
		if isNewTopic && !request.IsValidTopic(m.topic) {
			return nil, invalidf("a record has the topic %.300q, which Kafka does not allow", m.topic)
		}
		c.marks[i] = m
		c.origins.note(r, m)
	}
	loop := loopCall.Loop()
	if loop == nil {
		return c, nil
	}
	// Two groups with one Box would skip each other's records, and trim by the wrong offsets.
	if loop.Group != h.box.group {
		return nil, invalidf("the Box is for group %q: give inbox.New the loop's group, %q", h.box.group, loop.Group)
	}
	c.timeLimit = loop.TimeLimit
	if !h.box.hasIdleTimeout {
		c.idleTimeout = min(max(loop.RetryFor, loop.HandlerTimeout)/2, maxIdleTimeout)
	}
	return c, nil
}
