package inbox

import (
	"context"
	"database/sql"
	"math"
	"time"

	"github.com/ktxn/ktxn/internal/sqltext"
	"github.com/ktxn/ktxn/outbox"
)

// ownTimeout limits each of the inbox's own transactions and requests.
const ownTimeout = 30 * time.Second

// beginFunc begins a SQL transaction for the inbox's own statements.
type beginFunc func(context.Context) (outbox.Tx, error)

// ownTx is a transaction without the application's function, for the rows of one partition.
//
// Rule 15: read marks only in such a transaction, under READ COMMITTED. Under SERIALIZABLE, a read of marks
// conflicts with every insert next to them, and PostgreSQL may fail the application's transaction for it.
// Under REPEATABLE READ, MySQL's DELETE would lock the gap before a partition's first mark, into which the
// previous partition's marks are inserted.
type ownTx struct {
	outbox.Tx
	box       *Box
	partition partition
}

const (
	readCommitted = `SET TRANSACTION ISOLATION LEVEL READ COMMITTED`
	// Without the timeout, a frozen process would stop all trimming. Without the rest, stale statistics
	// would make PostgreSQL read and sort a whole partition to find its lowest marks.
	ownSettings = `SELECT set_config('idle_in_transaction_session_timeout', '10s', true), ` +
		`set_config('enable_seqscan', 'off', true), set_config('enable_bitmapscan', 'off', true)`
)

// ownSetup holds the statements with which each ownTx starts.
var ownSetup = map[sqltext.Dialect][]string{
	sqltext.Postgres: {readCommitted, ownSettings},
	// The level can be set only between transactions. MySQL cannot prepare START TRANSACTION, and GORM may prepare everything.
	sqltext.MySQL: {`COMMIT`, readCommitted, `COMMIT AND CHAIN`},
}

// inOwnTx calls work in a transaction, and rolls that back unless work has committed it.
func (b *Box) inOwnTx(ctx context.Context, begin beginFunc, p partition, work func(context.Context, ownTx) error) error {
	ctx, cancel := context.WithTimeout(ctx, ownTimeout)
	defer cancel()
	try := func(setup ...string) error {
		tx, err := begin(ctx)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback() }()
		for _, statement := range setup {
			if _, err := tx.ExecContext(ctx, statement); err != nil {
				return err
			}
		}
		return work(ctx, ownTx{tx, b, p})
	}
	err := try(ownSetup[b.table.Dialect]...)
	if sqltext.Matches(err, "SQLSTATE 25001") { // the application's Begin has run a query, which fixes the level
		err = try(ownSettings)
	} else if sqltext.Matches(err, "Error 1665") { // binlog_format=STATEMENT allows no write under READ COMMITTED
		err = try()
	}
	return p.wrap(err)
}

// between returns the WHERE clause for the partition's rows from one offset to another, inclusive.
func (t ownTx) between(from, to int64) sqltext.Statement {
	return sqltext.Of(` WHERE "group" = ? AND topic = ? AND "partition" = ? AND "offset" BETWEEN ? AND ?`, t.box.group, t.partition.topic, t.partition.index, from, to)
}

// lowest returns a derived table with the partition's first few rows from one offset to another, inclusive.
func (t ownTx) lowest(from, to int64) sqltext.Statement {
	return sqltext.Of(`(SELECT "offset", hash_v1, created FROM {}`).Join(t.between(from, to)).Add(` ORDER BY "offset" LIMIT 16) lowest`)
}

func (t ownTx) exec(ctx context.Context, c sqltext.Statement) (int64, error) {
	return t.box.exec(ctx, t.Tx, c.Template, c.Args...)
}

// none is the result of a query that finds no offset.
const none = -1

// queryOffset runs a query for a single offset, which is at least from. It returns none if the query finds none.
//
// An outbox.Tx need not be able to return rows, and that of pgx is not. The offset is then found by bisection.
func (t ownTx) queryOffset(ctx context.Context, from int64, query sqltext.Statement) (int64, error) {
	tx, ok := t.Tx.(rowQuerier)
	if !ok {
		return t.bisectOffset(ctx, from, query)
	}
	var offset int64
	err := tx.QueryRowContext(ctx, t.box.table.Expand(`SELECT coalesce((`+query.Template+`), -1)`), query.Args...).Scan(&offset)
	return offset, err
}

// rowQuerier is a transaction that can return a row, as that of database/sql can.
type rowQuerier interface {
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
}

// bisectOffset finds the result of queryOffset by comparing it with guesses. If the offset changes meanwhile, the
// result is at most the highest value that it had.
func (t ownTx) bisectOffset(ctx context.Context, from int64, query sqltext.Statement) (int64, error) {
	low := from - 1
	high := int64(math.MaxInt64 - 1)
	// The first guesses stay close to from, at distances that grow 1024-fold.
	for step := int64(1); low < high; step = min(step, 1<<52) << 10 {
		guess := low + min(step, (high-low-1)/2+1)
		isReached, err := t.holds(ctx, sqltext.Of(`(`).Join(query).Add(`) >= ?`, guess))
		switch {
		case err != nil:
			return none, err
		case isReached:
			low = guess
		default:
			high = guess - 1
		}
	}
	if low < from {
		return none, nil
	}
	return low, nil
}

// holds evaluates a condition by the row count of a statement.
func (t ownTx) holds(ctx context.Context, condition sqltext.Statement) (bool, error) {
	statement := sqltext.Of(`SELECT WHERE `)
	switch t.box.table.Dialect {
	case sqltext.MySQL:
		statement = sqltext.Of(`SELECT 1 INTO @ktxn_inbox FROM DUAL WHERE `)
	case sqltext.SQLite: // it counts only writes; no condition here holds in an empty table
		const key = `"group", topic, "partition", "offset", hash_v1`
		statement = sqltext.Of(`UPDATE {} SET created = created WHERE (` + key + `) = (SELECT ` + key + ` FROM {} LIMIT 1) AND `)
	}
	n, err := t.exec(ctx, statement.Join(condition))
	return n > 0, err
}
