package inboxtest_test

import (
	"context"
	"database/sql"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

func onMySQL(t *testing.T, test func(*kit)) { on(t, except(dbtest.Postgres, dbtest.SQLite), test) }

// withDDL runs DDL for each record, and calls end instead of applying record 3.
func withDDL(end handleFunc) handleFunc {
	return func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
		if _, err := tx.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS notes (n integer)"); err != nil {
			return err
		}
		if number(r) == 3 {
			return end(ctx, tx, r)
		}
		return apply(ctx, tx, r)
	}
}

func TestFailureAfterDDLEndsRunAndLosesNoRecord(t *testing.T) {
	for name, end := range map[string]func(tx *sql.Tx, cancel func()) error{
		"error":      func(*sql.Tx, func()) error { return errBad },
		"rejection":  func(*sql.Tx, func()) error { return inbox.Reject(errBad) },
		"panic":      func(*sql.Tx, func()) error { panic("bug") },
		"cancel":     func(_ *sql.Tx, cancel func()) error { cancel(); return context.Canceled },
		"disconnect": func(tx *sql.Tx, _ func()) error { _, _ = tx.Exec("KILL connection_id()"); return errBad },
	} {
		t.Run(name, func(t *testing.T) {
			onMySQL(t, func(k *kit) {
				k.db.SetMaxOpenConns(1)
				ctx, cancel := context.WithCancel(k.Context())
				defer cancel()
				h := k.warm(withDDL(func(_ context.Context, tx *sql.Tx, _ *kgo.Record) error { return end(tx, cancel) }))
				err := k.callUntilReturn(ctx, h, upTo(8)...)
				require.ErrorIs(k, err, inbox.ErrInvalid)
				require.ErrorContains(k, err, "offset 3 in partition 0")
				k.call(apply, records(upTo(8)...)...)
				require.Equal(k, upTo(8), k.effects())
				require.Equal(k, 8, k.marks())
			})
		})
	}
}

func TestDDLWithoutAFailureIsHarmless(t *testing.T) {
	onMySQL(t, func(k *kit) {
		_, err := txnlooptest.Replay(k.Context(), k.warm(withDDL(apply)), records(upTo(8)...)...)
		require.NoError(k, err)
		require.Equal(k, upTo(8), k.effects())
		require.Equal(k, 8, k.marks())
	})
}

// docs/reference/inbox.md advises running DDL on another connection.
func TestDDLOnAnotherConnectionLeavesAFailureOrdinary(t *testing.T) {
	onMySQL(t, func(k *kit) {
		_, err := txnlooptest.Call(k.Context(), k.warm(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			_, err := k.plain.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS notes (n integer)")
			return errors.Join(err, failing(errBad, 3)(ctx, tx, r))
		}), records(upTo(8)...)...)
		require.ErrorIs(k, err, errBad)
		require.NotErrorIs(k, err, inbox.ErrInvalid)
		k.call(apply, records(upTo(8)...)...)
		require.Equal(k, upTo(8), k.effects())
	})
}

func TestMarksThatWereNotRepairedAfterDDLSkipNoRecord(t *testing.T) {
	for name, prevent := range map[string]func(*kit){
		"crash":         func(k *kit) { k.faults.Inject(sqlfault.Fault{Match: "@ktxn_canary", Action: sqlfault.FailBefore}) },
		"no autocommit": func(k *kit) { k.reopen("autocommit=0") },
	} {
		t.Run(name, func(t *testing.T) {
			onMySQL(t, func(k *kit) {
				prevent(k)
				h := k.warm(withDDL(func(context.Context, *sql.Tx, *kgo.Record) error { return errBad }))
				require.Error(k, k.callUntilReturn(k.Context(), h, upTo(8)...))
				err := k.callUntilReturn(k.Context(), k.handler(apply), upTo(8)...)
				require.ErrorIs(k, err, inbox.ErrInvalid)
				require.ErrorContains(k, err, "'(canary v1)'")
				k.exec("DELETE FROM inbox WHERE inbox.offset >= 3 OR topic = '(canary v1)'")
				k.call(apply, records(upTo(8)...)...)
				require.Equal(k, upTo(8), k.effects())
			})
		})
	}
}

// The server rolls back, as after a deadlock, and another member applies the record before the function returns.
func TestRollbackByTheServerKeepsAnotherMembersMarks(t *testing.T) {
	onMySQL(t, func(k *kit) {
		for n, test := range []struct{ result, want error }{{errBad, errBad}, {nil, inbox.ErrInvalid}} {
			err := k.callUntilReturn(k.Context(), k.handler(func(ctx context.Context, tx *sql.Tx, _ *kgo.Record) error {
				if _, err := tx.ExecContext(ctx, "ROLLBACK"); err != nil {
					return err
				}
				if err := k.callUntilReturn(ctx, k.handler(apply), n); err != nil {
					return err
				}
				return test.result
			}), n)
			require.ErrorIs(k, err, test.want)
			require.Equal(k, n+1, k.marks())
		}
	})
}

func TestCanaryOfARunningTransactionStopsNoMember(t *testing.T) {
	on(t, []dbtest.Kind{dbtest.MariaDB}, func(k *kit) {
		k.reopen("tx_isolation='READ-UNCOMMITTED'")
		k.call(apply, records(0)...)
		frozen := k.faults.Inject(sqlfault.Fault{Match: "INTO effects", Action: sqlfault.FreezeAfter})
		done := make(chan error, 1)
		go func() { done <- k.callUntilReturn(k.Context(), k.handler(apply), 1) }()
		k.awaitHit(frozen)
		k.faults.Inject(sqlfault.Fault{Match: "IN SHARE MODE", OnHit: frozen.Release})
		k.call(apply, records(0)...)
		require.NoError(k, <-done)
	})
}

func TestDDLInAProbeEndsRun(t *testing.T) {
	onLoop(t, except(dbtest.Postgres, dbtest.SQLite), func(k *loopKit) {
		k.produce(2)
		err := k.start(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if number(r) == 0 {
				return errBad
			}
			return withDDL(apply)(ctx, tx, r)
		}), txnloop.RetryFor(0)).wait()
		require.ErrorIs(k, err, inbox.ErrInvalid)
		require.Equal(k, []int{1}, k.effects())
		require.Equal(k, 1, k.marks())
	})
}
