package outbox

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"

	"github.com/ktxn/ktxn/internal/sqltext"
)

// store runs the statements on an outbox's tables. Each is a transaction of its own, and none takes an
// advisory lock: a frozen relay would block its successor (rule 10 in relay.go).
type store struct {
	db        *sql.DB
	table     sqltext.Table
	isolation isolation
}

// exec runs a statement, and reports whether it has changed a row.
func (s *store) exec(ctx context.Context, template string, args ...any) (bool, error) {
	var n int64
	err := s.onConn(ctx, func(conn *sql.Conn) (err error) {
		n, err = s.execOn(ctx, conn, template, args...)
		return err
	})
	return n > 0, err
}

// execOn runs a statement on conn, at READ COMMITTED on PostgreSQL (rule 17). It returns the number of changed rows.
func (s *store) execOn(ctx context.Context, conn *sql.Conn, template string, args ...any) (changed int64, _ error) {
	st := sqltext.Of(template, args...)
	if s.isolation.isStrict.Load() {
		st = asReadCommitted(st)
	}
	res, err := conn.ExecContext(ctx, s.table.Expand(st.Template), st.Args...)
	if err != nil {
		return 0, err
	}
	return res.RowsAffected()
}

// onConn calls write with a connection of the pool, and discards that if it is read-only (rule 15).
//
// As sql.DB does, it takes another if the driver finds the connection dead before it has sent a statement.
// After a restart of the database, that can be so for every idle one.
func (s *store) onConn(ctx context.Context, write func(*sql.Conn) error) error {
	if err := s.learnIsolation(ctx); err != nil {
		return err
	}
	for retries := s.db.Stats().Idle + 1; ; retries-- {
		conn, err := s.db.Conn(ctx)
		if err != nil {
			return err
		}
		err = write(conn)
		if sqltext.IsReadOnly(err) {
			if s.table.Dialect == sqltext.Postgres { // PgBouncer would keep its own connection to the server
				_, _ = conn.ExecContext(ctx, `SELECT pg_terminate_backend(pg_backend_pid()) WHERE current_setting('transaction_read_only')::boolean`)
			}
			_ = conn.Raw(func(any) error { return driver.ErrBadConn })
		}
		_ = conn.Close()
		if retries == 0 || !errors.Is(err, driver.ErrBadConn) {
			return err
		}
	}
}

// noEffect returns the error for a statement that has succeeded without changing its row (rule 14).
func (s *store) noEffect(template string) error {
	return fmt.Errorf("%s has no effect: check that the table's row-level security policies and triggers allow it", s.table.Expand(template))
}

// errEnough ends a query early, without an error.
var errEnough = errors.New("no more rows are needed")

// query calls scan for each row of the result.
func (s *store) query(ctx context.Context, st sqltext.Statement, scan func(*sql.Rows) error) error {
	if err := s.learnIsolation(ctx); err != nil {
		return err
	}
	return s.queryOn(ctx, s.db, st, scan)
}

// querier is a pool or one of its connections.
type querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
	BeginTx(ctx context.Context, opts *sql.TxOptions) (*sql.Tx, error)
}

// queryOn runs a query on db, and calls scan for each row until that returns an error or errEnough.
func (s *store) queryOn(ctx context.Context, db querier, st sqltext.Statement, scan func(*sql.Rows) error) error {
	run := db.QueryContext
	if s.isolation.isStrict.Load() {
		tx, err := db.BeginTx(ctx, readCommitted)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Commit() }() // a rollback would count as a failure in the server's statistics
		run = tx.QueryContext
	}
	rows, err := run(ctx, s.table.Expand(st.Template), st.Args...)
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		err := scan(rows)
		if errors.Is(err, errEnough) {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return rows.Err()
}

// queryRow scans the result of a query that has at most one row. Without a row, it returns sql.ErrNoRows.
func (s *store) queryRow(ctx context.Context, st sqltext.Statement, columns ...any) error {
	missing := sql.ErrNoRows
	err := s.query(ctx, st, func(rows *sql.Rows) error {
		missing = nil
		return rows.Scan(columns...)
	})
	return cmp.Or(err, missing)
}

// collect returns the results of a query, or none after an error. fields says where the columns go.
func collect[T any](ctx context.Context, s *store, st sqltext.Statement, fields func(*T) []any) (values []T, _ error) {
	err := s.query(ctx, st, func(rows *sql.Rows) error {
		var v T
		err := rows.Scan(fields(&v)...)
		values = append(values, v)
		return err
	})
	if err != nil {
		return nil, err
	}
	return values, nil
}

// column returns the values of a query that has one column.
func column[T int64 | string](ctx context.Context, s *store, st sqltext.Statement) ([]T, error) {
	return collect(ctx, s, st, func(v *T) []any { return []any{v} })
}
