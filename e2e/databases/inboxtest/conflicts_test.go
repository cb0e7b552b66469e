package inboxtest_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

// errorOf returns the error of a call whose function runs a statement, and wraps its error.
func (k *kit) errorOf(statement string) error {
	k.Helper()
	_, err := txnlooptest.Call(k.Context(), k.handler(func(ctx context.Context, tx *sql.Tx, _ *kgo.Record) error {
		_, err := tx.ExecContext(ctx, statement)
		return errors.Join(errBad, fmt.Errorf("billing: %w", err))
	}), records(1)...)
	require.ErrorIs(k, err, errBad)
	return err
}

func TestLockedRowIsNotTheRecordsFault(t *testing.T) {
	on(t, except(dbtest.SQLite), func(k *kit) {
		k.exec("INSERT INTO effects (n) VALUES (0)")
		migration, err := k.plain.BeginTx(k.Context(), nil)
		require.NoError(k, err)
		_, err = migration.Exec("UPDATE effects SET n = 1")
		require.NoError(k, err)
		err = k.errorOf("SELECT n FROM effects FOR UPDATE NOWAIT")
		require.True(k, txnloop.IsRetriable(err), "%v", err)
		require.NoError(k, migration.Rollback())
	})
}

func TestOnlyConflictsAndReadOnlyErrorsAreRetriable(t *testing.T) {
	onEach(t, func(k *kit) {
		raise, transient := "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = %s", []string{"1020", "1213", "1290, MESSAGE_TEXT = '--read-only'", "1792"}
		switch k.d.Kind {
		case dbtest.Postgres:
			raise, transient = "DO $$ BEGIN RAISE %s; END $$", []string{"deadlock_detected", "serialization_failure", "read_only_sql_transaction"}
		case dbtest.SQLite:
			raise, transient = "PRAGMA %s = true; DELETE FROM effects", []string{"query_only"}
		}
		err := k.errorOf("SELECT n FROM 'Error 1213: database is locked'")
		require.ErrorContains(k, err, "database is locked")
		require.False(k, txnloop.IsRetriable(err), "the message only quotes a conflict")
		for _, code := range transient {
			err := k.errorOf(fmt.Sprintf(raise, code))
			require.True(k, txnloop.IsRetriable(err), "%v", err)
		}
	})
}

func TestReadOnlyConnectionIsReplaced(t *testing.T) {
	on(t, except(dbtest.SQLite), func(k *kit) {
		k.db = k.d.Open(k.T)
		k.db.SetMaxOpenConns(1)
		demote := "SET SESSION TRANSACTION READ ONLY"
		if k.d.Kind == dbtest.Postgres {
			demote = "SET default_transaction_read_only = on"
		}
		_, err := k.db.Exec(demote)
		require.NoError(k, err)
		err = k.callUntilReturn(k.Context(), k.handler(apply), 1)
		require.True(k, txnloop.IsRetriable(err), "%v", err)
		k.call(apply, records(1)...)
		require.Equal(k, []int{1}, k.effects())
	})
}

func TestStatementTimeoutBlamesARecordOnlyIfNoLockWasTheCause(t *testing.T) {
	on(t, []dbtest.Kind{dbtest.Postgres, dbtest.MariaDB}, func(k *kit) {
		limit, timeOut := "max_statement_time=60", "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1969"
		if k.d.Kind == dbtest.Postgres {
			limit, timeOut = "statement_timeout=60s", "DO $$ BEGIN RAISE query_canceled; END $$"
		}
		k.reopen(limit)
		var lockTimeout int
		h := k.handler(func(ctx context.Context, tx *sql.Tx, _ *kgo.Record) error {
			lockTimeout = k.lockTimeout(tx.QueryRow)
			_, err := tx.ExecContext(ctx, timeOut)
			return err
		})
		ctx, cancel := context.WithTimeout(k.Context(), time.Hour)
		defer cancel()
		require.True(k, txnloop.IsRetriable(k.callUntilReturn(ctx, h, 1)))
		err := k.callUntilReturn(ctx, h, 1)
		require.Equal(k, 30_000, lockTimeout, "a lock wait would have failed first")
		require.Error(k, err)
		require.False(k, txnloop.IsRetriable(err))
	})
}

// docs/reference/sql.md advises returning or wrapping the driver's error.
func TestLockTimeoutIsRecognizedOnlyIfTheDriversErrorIsWrapped(t *testing.T) {
	on(t, postgres, func(k *kit) {
		holder, err := k.plain.BeginTx(k.Context(), nil)
		require.NoError(k, err)
		defer func() { _ = holder.Rollback() }() // only releases the lock
		_, err = holder.Exec("LOCK TABLE effects")
		require.NoError(k, err)
		for format, want := range map[string]bool{"saving: %w": true, "saving: %v": false} {
			_, err = txnlooptest.Call(k.Context(), k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
				_, err := tx.ExecContext(ctx, "SET LOCAL lock_timeout = 1; "+insertEffect(r))
				return fmt.Errorf(format, err)
			}), records(0)...)
			require.ErrorContains(k, err, "lock timeout")
			require.Equal(k, want, txnloop.IsRetriable(err), format)
		}
	})
}
