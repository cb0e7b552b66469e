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
	"github.com/ktxn/ktxn/internal/loopcall"
	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/internal/topicname"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
)

// Begin begins a SQL transaction. It returns it twice: as your function uses it, and as the inbox does.
// It is called concurrently, also for trimming and checks, and must not give the transaction a shorter context.
// [SQL] returns one for database/sql. For pgx:
//
//	func(ctx context.Context) (pgx.Tx, outbox.Tx, error) {
//		tx, err := pool.Begin(ctx)
//		return tx, outbox.Pgx(ctx, tx), err
//	}
type Begin[T any] func(ctx context.Context) (T, outbox.Tx, error)

// SQL returns a Begin for db, with the database's default isolation level. The result is nil if db is.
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
// Several records share a transaction, which handle must neither commit nor roll back. It must return the
// error of any statement, since the database may have rolled the transaction back. Then, and after a
// panic, the loop retries the records as with [txnloop.Each]. The inbox's own database errors and lost
// connections are [txnloop.Retriable]. So are deadlocks, lock timeouts, serialization failures, and a busy
// or read-only database, if handle returns or wraps the driver's error. To dead-letter a record
// immediately, return [Reject].
//
// handle gets a copy of the record, and a context with its trace. After a second, or a quarter of the
// loop's HandlerTimeout, what is done is committed and the rest goes to the next call. If you wrap the
// result in another handler, each call must instead finish within HandlerTimeout. A probe (see
// [txnloop.Tx.IsProbe]) is always rolled back, and may have a record that has taken effect already.
//
// From its first call until Run returns, the handler trims old marks in the background, as [Box.Trim]
// does. If an argument is invalid or the loop has another group, the first call ends Run with [ErrInvalid].
//
// Run ends with [ErrDatabaseBehind] or [ErrTrimmed] if the database and the group disagree. In a share group,
// or wrapped in another handler, the handler notices only the loss of what it has committed during this Run.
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
		return transaction{tx, func(ctx context.Context, r *kgo.Record) error { return handle(ctx, own, r) }}, err
	}
	h.trimmer = &trimmer{box: box, begin: h.beginOwn}
	return loopcall.MayLeave(h.call, h.start)
}

type handler struct {
	box     *Box
	begin   func(context.Context) (transaction, error)
	err     error
	trimmer *trimmer
	pace    pace

	probeMisuse atomic.Pointer[error] // for the next call, since a probe cannot end Run
	progresses  progresses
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

func (h *handler) newCall(loopCall loopcall.Call, records []*kgo.Record) (*call, error) {
	if h.err != nil {
		return nil, h.err
	}
	if slices.Contains(records, nil) {
		return nil, invalidf("a record is nil")
	}
	c := &call{handler: h, Call: loopCall, records: records, marks: make([]mark, len(records)), timeLimit: time.Second, idleTimeout: h.box.idleTimeout}
	for i, r := range records {
		m := markOf(loopCall.AsRead(r))
		m.topic = cmp.Or(m.topic, "-") // a test need not set it
		if (i == 0 || m.topic != c.marks[i-1].topic) && !topicname.IsValid(m.topic) {
			return nil, invalidf("a record has the topic %.300q, which Kafka does not allow", m.topic)
		}
		c.marks[i] = m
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
