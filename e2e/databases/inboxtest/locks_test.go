package inboxtest_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
)

// lockRow returns a transaction that holds the lock of the only row in a new table, accounts.
func (k *kit) lockRow() *sql.Tx {
	k.exec("CREATE TABLE accounts (n integer)", "INSERT INTO accounts VALUES (0)")
	tx, err := k.plain.BeginTx(k.Context(), nil)
	require.NoError(k, err)
	_, err = tx.Exec("UPDATE accounts SET n = 1")
	require.NoError(k, err)
	return tx
}

// lockTimeout returns a connection's timeout for row locks in milliseconds, or -1 after an error.
func (k *kit) lockTimeout(queryRow func(string, ...any) *sql.Row) int {
	ms, query := -1, "SELECT 1000 * least(@@innodb_lock_wait_timeout, @@lock_wait_timeout)"
	if k.d.Kind == dbtest.Postgres {
		query = "SELECT setting::integer FROM pg_settings WHERE name = 'lock_timeout'"
	}
	_ = queryRow(query).Scan(&ms)
	return ms
}

func TestBatchGivesWayUntilTheLockedRecordIsItsFirst(t *testing.T) {
	for name, wrap := range map[string]func(error) error{
		"returned":  func(err error) error { return err },
		"formatted": func(err error) error { return errors.New(err.Error()) },
		"rejected":  inbox.Reject,
	} {
		t.Run(name, func(t *testing.T) {
			on(t, except(dbtest.SQLite), func(k *kit) {
				transfer := k.lockRow()
				var last *sql.Tx
				h := k.warm(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
					isFirst := tx != last
					if last = tx; number(r) == 5 {
						if isFirst {
							_ = transfer.Commit()
						}
						if _, err := tx.ExecContext(ctx, "UPDATE accounts SET n = 2"); err != nil {
							return wrap(err)
						}
					}
					return apply(ctx, tx, r)
				})
				ctx, cancel := context.WithTimeout(k.Context(), patience)
				defer cancel()
				require.NoError(k, k.callUntilReturn(ctx, h, upTo(10)...))
				require.Equal(k, upTo(10), k.effects())
			})
		})
	}
}

func TestShortLockTimeoutAppliesOnlyToTheLaterRecordsOfABatch(t *testing.T) {
	for _, end := range []string{"commit", "error", "panic", "cancel"} {
		t.Run(end, func(t *testing.T) {
			on(t, except(dbtest.SQLite), func(k *kit) {
				if k.d.Kind == dbtest.Postgres {
					k.reopen("lock_timeout=7s")
				} else {
					k.reopen("innodb_lock_wait_timeout=7&sql_mode='TRADITIONAL'")
				}
				k.db.SetMaxOpenConns(1)
				ctx, cancel := context.WithCancel(k.Context())
				defer cancel()
				var last *sql.Tx
				var first, later int
				_ = k.callUntilReturn(ctx, k.warm(func(_ context.Context, tx *sql.Tx, _ *kgo.Record) error {
					if tx != last {
						last, first = tx, k.lockTimeout(tx.QueryRow)
						return nil
					}
					switch later = k.lockTimeout(tx.QueryRow); end {
					case "commit":
						return nil
					case "panic":
						panic("bug")
					case "cancel": // the pool gets its connection back while the function still runs
						cancel()
						_ = k.db.Ping()
					}
					return errBad
				}), upTo(20)...)
				require.Equal(k, 7000, first)
				require.Equal(k, map[dbtest.Kind]int{dbtest.Postgres: 25, dbtest.MariaDB: 0, dbtest.MySQL: 1000}[k.d.Kind], later)
				require.Equal(k, 7000, k.lockTimeout(k.db.QueryRow))
			})
		})
	}
}

// Once the transaction's context is canceled, database/sql may give the connection to the application at any moment.
func TestCanceledCallRestoresItsLockTimeoutBeforeItsTransactionIsCanceled(t *testing.T) {
	on(t, except(dbtest.SQLite, dbtest.Postgres), func(k *kit) {
		ctx, cancel := context.WithCancel(k.Context())
		defer cancel()
		var txErr func() error
		begin := func(ctx context.Context) (*sql.Tx, outbox.Tx, error) {
			txErr = ctx.Err
			return inbox.SQL(k.db)(ctx)
		}
		var last *sql.Tx
		var isRestoredInTime atomic.Bool
		_ = k.callUntilReturn(ctx, inbox.Handler(k.box, begin, func(_ context.Context, tx *sql.Tx, _ *kgo.Record) error {
			if tx != last { // the timeout is lowered only for later records
				last = tx
				return nil
			}
			k.faults.Inject(sqlfault.Fault{Match: "^SET innodb_lock_wait_timeout", OnHit: func() { isRestoredInTime.Store(txErr() == nil) }})
			cancel()
			return errBad
		}), upTo(200)...)
		require.True(k, isRestoredInTime.Load())
	})
}

func TestShorterLockTimeoutOfTheApplicationStays(t *testing.T) {
	on(t, postgres, func(k *kit) {
		var last *sql.Tx
		k.call(func(ctx context.Context, tx *sql.Tx, _ *kgo.Record) (err error) {
			if tx != last {
				last = tx
				_, err = tx.ExecContext(ctx, "SET LOCAL lock_timeout = 20")
			} else if ms := k.lockTimeout(tx.QueryRow); ms != 20 {
				err = fmt.Errorf("the timeout is %d ms", ms)
			}
			return err
		}, records(upTo(20)...)...)
	})
}

func TestTransactionsAreSmallForAWhileAfterAConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, conflict := newKit(t, dbtest.New(t, dbtest.SQLite)), errors.New("database is locked")
		h := k.warm(func(_ context.Context, _ *sql.Tx, r *kgo.Record) (err error) {
			if number(r) == 20 {
				err, conflict = conflict, nil
			}
			return err
		})
		commits := k.faults.Inject(sqlfault.Fault{Match: "^COMMIT$", Times: sqlfault.Forever})
		require.NoError(k, k.callUntilReturn(k.Context(), h, upTo(100)...))
		require.Equal(k, 10, commits.Hits())
		time.Sleep(time.Hour) // the bubble's clock
		require.NoError(k, k.callUntilReturn(k.Context(), h, upTo(200)[100:]...))
		require.Equal(k, 11, commits.Hits())
	})
}

func TestLockThatOutlastsHandlerTimeoutMakesNoDeadLetter(t *testing.T) {
	onLoop(t, except(dbtest.SQLite), func(k *loopKit) {
		migration, timeout := k.lockRow(), 6*time.Second
		if k.d.Kind == dbtest.Postgres { // a retry waits half of it for the lock, and may stall only for the rest
			timeout = 20 * time.Second
		}
		k.produce(3)
		loop := k.start(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if number(r) == 0 {
				if _, err := tx.ExecContext(ctx, "UPDATE accounts SET n = 2"); err != nil {
					return err
				}
			}
			return apply(ctx, tx, r)
		}), txnloop.HandlerTimeout(timeout), txnloop.RetryFor(0))
		timeouts := func() []error {
			// On a busy machine, the loop also reports that a call is slow to return. That is no result of the call.
			return slices.DeleteFunc(k.failed("HandlerTimeout"), func(err error) bool { return strings.Contains(err.Error(), "still running") })
		}
		k.await("a lock timeout", func() bool {
			return len(k.failed("55P03"))+len(k.failed("Error 1205")) > 0 || len(timeouts()) > 2
		})
		require.NoError(k, migration.Commit())
		loop.finish()
		for _, err := range timeouts() {
			require.True(k, txnloop.IsRetriable(err), "%v", err)
		}
		require.Equal(k, upTo(3), k.effects())
	})
}

func TestBacklogOnSQLiteLeavesOtherWritersTheirTurn(t *testing.T) {
	for _, concurrency := range []int{1, 8} {
		test := func(t *testing.T) {
			k := newKit(t, dbtest.New(t, dbtest.SQLite))
			var (
				mu             sync.Mutex
				paused, worked time.Time
				longest        time.Duration // without a pause that a polling writer would notice
			)
			h := k.handler(func(context.Context, *sql.Tx, *kgo.Record) error {
				time.Sleep(50 * time.Millisecond) // the bubble's clock
				mu.Lock()
				defer mu.Unlock()
				if time.Since(worked) > 150*time.Millisecond {
					paused = time.Now()
				}
				worked, longest = time.Now(), max(longest, time.Since(paused))
				return nil
			})
			var calls errgroup.Group
			calls.SetLimit(concurrency)
			for n := range 60 {
				calls.Go(func() error { return k.callUntilReturn(k.Context(), h, n) })
			}
			require.NoError(k, calls.Wait())
			require.Less(k, longest, time.Second)

			time.Sleep(time.Second) // the bubble's clock
			began := time.Now()
			for n := range 20 {
				require.NoError(k, k.callUntilReturn(k.Context(), h, 100+n))
				time.Sleep(50 * time.Millisecond) // the bubble's clock
			}
			require.Equal(k, 2*time.Second, time.Since(began), "there is no pause without a backlog")
		}
		t.Run(fmt.Sprint(concurrency), func(t *testing.T) { synctest.Test(t, test) })
	}
}
