package outbox

import (
	"context"
	"database/sql"
	"database/sql/driver"

	"github.com/ktxn/ktxn/internal/wait"
)

// Tx is a SQL transaction, such as a *sql.Tx, a *sqlx.Tx or the result of [Pgx]. An outbox calls only
// ExecContext. The other methods are for the inbox, and keep you from passing a *sql.DB by mistake.
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	Commit() error
	Rollback() error
}

// PgxTx is the part of pgx.Tx that [Pgx] needs. R is pgconn.CommandTag.
type PgxTx[R any] interface {
	Exec(ctx context.Context, query string, args ...any) (R, error)
	Commit(ctx context.Context) error
	Rollback(ctx context.Context) error
}

// Pgx adapts a transaction of pgx. ctx is used for Commit and Rollback; Rollback still has 2 s if ctx is
// done. Pgx returns nil if tx is nil.
func Pgx[R interface{ RowsAffected() int64 }](ctx context.Context, tx PgxTx[R]) Tx {
	if tx == nil {
		return nil
	}
	return pgxTx[R]{ctx, tx}
}

type pgxTx[R interface{ RowsAffected() int64 }] struct {
	ctx context.Context
	tx  PgxTx[R]
}

func (t pgxTx[R]) ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error) {
	tag, err := t.tx.Exec(ctx, query, args...)
	if err != nil {
		return nil, err
	}
	return driver.RowsAffected(tag.RowsAffected()), nil
}

func (t pgxTx[R]) Commit() error { return t.tx.Commit(t.ctx) }

func (t pgxTx[R]) Rollback() error {
	ctx, cancel := wait.CloseContext(t.ctx)
	defer cancel()
	return t.tx.Rollback(ctx)
}
