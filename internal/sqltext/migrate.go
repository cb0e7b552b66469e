package sqltext

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/ktxn/ktxn/internal/wait"
)

// attempts is enough for a process to lose a race at each script.
const attempts = 8

// Migrate runs idempotent scripts of one statement each, unless the query isCurrent returns a row.
//
// That check comes first because even a statement that changes nothing needs DDL privileges, and may
// wait for the table's writers. Failures are retried, since IF NOT EXISTS fails on PostgreSQL if another
// process is creating the same object. A lock would let a frozen process block all others.
func Migrate(ctx context.Context, db *sql.DB, isCurrent string, scripts []string) error {
	for attempt := 1; ; attempt++ {
		err := migrate(ctx, db, isCurrent, scripts)
		if err == nil || attempt == attempts {
			return err
		}
		if !wait.Doubling(10*time.Millisecond, time.Second).Sleep(ctx, attempt) {
			if errors.Is(err, ctx.Err()) {
				return err
			}
			return fmt.Errorf("%w; last attempt: %w", context.Cause(ctx), err)
		}
	}
}

func migrate(ctx context.Context, db *sql.DB, isCurrent string, scripts []string) error {
	check := func() error { return db.QueryRowContext(ctx, isCurrent).Scan(new(int64)) }
	if check() == nil {
		return nil
	}
	const hint = "if another table already has this name, choose a different one with the option Table"
	for i, script := range scripts {
		if _, err := db.ExecContext(ctx, script); err != nil {
			if i == 0 {
				return fmt.Errorf("script 1: %w; this needs a connection that may create tables", err)
			}
			return fmt.Errorf("script %d: %w; %s", i+1, err, hint)
		}
	}
	if err := check(); err != nil {
		return fmt.Errorf("checking the result: %w; %s", err, hint)
	}
	return nil
}
