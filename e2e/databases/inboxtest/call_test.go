package inboxtest_test

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

func TestRecordsInAnyOrderTakeEffectOnce(t *testing.T) {
	onEach(t, func(k *kit) {
		k.call(apply, records(5, 2)...)
		k.call(apply, records(0, 1, 2, 3, 3, 4, 5, 6)...)
		k.call(apply, records(upTo(7)...)...)
		require.Equal(k, []int{5, 2, 0, 1, 3, 4, 6}, k.effects())
		require.Equal(k, 7, k.marks())
	})
}

func TestRecordsAtAReusedOffsetTakeEffect(t *testing.T) {
	onEach(t, func(k *kit) {
		at, v := time.UnixMilli(1), []byte("1")
		input := []*kgo.Record{
			{Topic: "a", Timestamp: at, Value: v},
			{Topic: "a", Timestamp: at.Add(time.Millisecond), Value: v},
			{Topic: "a", Timestamp: at, Value: []byte("2")},
			{Topic: "a", Timestamp: at, Value: v, Key: []byte{}},
			{Topic: "a", Timestamp: at, Value: []byte{}, Key: v},
			{Topic: "a", Timestamp: at, Value: v, Partition: 1},
			{Topic: "A", Timestamp: at, Value: v},
			{Topic: strings.Repeat("a", 249), Timestamp: at, Value: v, Offset: 1<<63 - 1, Partition: 1<<31 - 1},
			{},
		}
		for _, r := range input {
			k.call(apply, r)
		}
		k.call(apply, input...)
		require.Len(k, k.effects(), len(input))
	})
}

func TestGroupsShareATableButNoMarks(t *testing.T) {
	onEach(t, func(k *kit) {
		long := strings.Repeat("g", 254)
		groups := []string{"g", "G", "g ", "ğ", `'"\,?{}$1`, long + "a", long + "b"}
		for _, k.group = range slices.Repeat(groups, 2) {
			k.configure()
			k.call(apply, records(1)...)
		}
		require.Len(k, k.effects(), len(groups))
	})
}

func TestMySQLConnectionSettingsDoNotChangeTheResult(t *testing.T) {
	on(t, except(dbtest.Postgres, dbtest.SQLite), func(k *kit) {
		k.reopen("clientFoundRows=true&interpolateParams=true&sql_mode='ANSI'")
		k.call(apply, records(1)...)
		k.call(apply, records(0, 1, 2)...)
		require.Equal(k, []int{1, 0, 2}, k.effects())
	})
}

// removal matches the statement for the mark of a record that a slow transaction has not reached.
const removal = "^DELETE.*hash_v1 = [?$]"

func TestLargeCallTakesFewStatements(t *testing.T) {
	onEach(t, func(k *kit) {
		h := k.warm(func(context.Context, *sql.Tx, *kgo.Record) error { return nil })
		k.faults.Inject(sqlfault.Fault{Match: removal, Times: sqlfault.Forever}) // not counted: they follow a stall
		statements := k.faults.Inject(sqlfault.Fault{Times: sqlfault.Forever})
		_, err := txnlooptest.Call(k.Context(), h, records(upTo(2500)...)...)
		require.NoError(k, err)
		require.Equal(k, 2500, k.marks())
		require.Less(k, statements.Hits(), 100) // 9, unless the machine has stalled
	})
}

func TestRejectedRecordLeavesNoMarkAndNoEffect(t *testing.T) {
	onEach(t, func(k *kit) {
		input := records(upTo(8)...)
		h := k.warm(failing(fmt.Errorf("wrapped: %w", inbox.Reject(errBad)), 0, 3, 4, 7))
		res, err := txnlooptest.Replay(k.Context(), h, input...)
		require.NoError(k, err)
		require.Len(k, res.Rejected, 4)
		for i, n := range []int{0, 3, 4, 7} {
			require.Same(k, input[n], res.Rejected[i].Record)
			require.ErrorIs(k, res.Rejected[i].Cause, errBad)
		}
		require.Equal(k, []int{1, 2, 5, 6}, k.effects())
		require.Equal(k, 4, k.marks())
	})
}

// docs/databases.md advises rejecting whatever the columns cannot store.
func TestValidatedRecordsAreRejectedInsteadOfRetried(t *testing.T) {
	on(t, postgres, func(k *kit) {
		k.exec("CREATE TABLE orders (customer varchar(5), cents integer)")
		insert := func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO orders VALUES ($1, $2)", string(r.Key), number(r))
			return err
		}
		validated := func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			customer := string(r.Key)
			if number(r) > math.MaxInt32 || len(customer) > 5 || strings.ContainsRune(customer, 0) || !utf8.ValidString(customer) {
				return inbox.Reject(errBad)
			}
			return insert(ctx, tx, r)
		}
		for customer, cents := range map[string]int{"c1": math.MaxInt32 + 1, "too long": 1, "\x00": 1, "\xff": 1} {
			r := &kgo.Record{Topic: "orders", Key: []byte(customer), Value: []byte(strconv.Itoa(cents))}
			_, err := txnlooptest.Call(k.Context(), k.handler(insert), r)
			require.Error(k, err, "%q", customer)
			require.Len(k, k.call(validated, r).Rejected, 1, "%q", customer)
		}
	})
}

func TestWorkIsLinearHoweverManyRecordsAreRejected(t *testing.T) {
	for _, every := range []int{1, 2, 7, 100} {
		test := func(t *testing.T) {
			const n = 300
			k, calls := newKit(t, dbtest.New(t, dbtest.SQLite)), 0
			k.db.SetMaxOpenConns(1)
			h := k.warm(func(_ context.Context, _ *sql.Tx, r *kgo.Record) error {
				if calls++; (number(r)+1)%every == 0 {
					return inbox.Reject(nil)
				}
				return nil
			})
			begins := k.faults.Inject(sqlfault.Fault{Match: "^BEGIN$", Times: sqlfault.Forever})
			res, err := txnlooptest.Call(k.Context(), h, records(upTo(n)...)...)
			require.NoError(k, err)
			require.Len(k, res.Rejected, n/every)
			require.Equal(k, n-n/every, k.marks())
			require.LessOrEqual(k, calls, 2*n)
			require.LessOrEqual(k, begins.Hits(), 4*n/every+10)
			var inserted int // by this connection, whether they were committed or not
			require.NoError(k, k.db.QueryRow("SELECT total_changes()").Scan(&inserted))
			require.LessOrEqual(k, inserted, 10*n, "marks")
		}
		// The clock stands still, because a stall would make the transactions smaller.
		t.Run(fmt.Sprint("every ", every), func(t *testing.T) { synctest.Test(t, test) })
	}
}

func TestChangesToARecordAffectNeitherItsMarkNorItsRetry(t *testing.T) {
	on(t, sqlite, func(k *kit) {
		h := k.warm(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			err := failing(inbox.Reject(errBad), 2)(ctx, tx, r)
			r.Value[0], r.Offset = '9', 9
			return err
		})
		calls := int64(0)
		_, err := txnlooptest.Replay(k.Context(), func(ctx context.Context, tx *txnloop.Tx, all []*kgo.Record) error {
			calls++
			all[0].Timestamp = time.UnixMilli(calls)
			return h(ctx, tx, all)
		}, records(0, 1, 2, 3)...)
		require.NoError(k, err)
		require.Equal(k, []int{0, 1, 3}, k.effects())
	})
}

func TestFailureRollsBackAndNamesItsRecord(t *testing.T) {
	onEach(t, func(k *kit) {
		_, err := txnlooptest.Call(k.Context(), k.warm(failing(errBad, 4)), records(3, 4, 5)...)
		var named *txnloop.RecordError
		require.ErrorAs(k, err, &named)
		require.Equal(k, txnloop.RecordError{Topic: "orders", Offset: 4, Err: errBad}, *named)
		require.False(k, txnloop.IsRetriable(err))

		for _, end := range []func(){func() { panic("bug") }, runtime.Goexit} {
			_, err = txnlooptest.Call(k.Context(), k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
				defer end()
				return apply(ctx, tx, r)
			}), records(1)...)
			require.ErrorAs(k, err, new(*txnloop.PanicError))
		}
		require.Zero(k, k.db.Stats().InUse)
		effects := k.effects()
		require.Contains(k, [][]int{nil, {3}}, effects, "the first record is committed alone if it was slow")
		require.Equal(k, effects, k.ints("SELECT inbox.offset FROM inbox"))
	})
}

func TestLostConnectionIsRetriableAtEveryStatement(t *testing.T) {
	onEach(t, func(k *kit) {
		// Not even a rejection counts if the connection is gone.
		h := k.warm(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if err := apply(ctx, tx, r); err != nil {
				return inbox.Reject(err)
			}
			return nil
		})
		n := 0
		for _, statement := range []string{"^BEGIN$", "INTO .inbox", "INTO effects", "^COMMIT$"} {
			for _, action := range []sqlfault.Action{sqlfault.FailBefore, sqlfault.FailAfter} {
				fault := k.faults.Inject(sqlfault.Fault{Match: statement, Action: action})
				_, err := txnlooptest.Call(k.Context(), h, records(n, n+1)...)
				require.Equal(k, 1, fault.Hits())
				require.ErrorIs(k, err, sqlfault.ErrInjected)
				require.ErrorAs(k, err, new(*inbox.Error))
				require.True(k, txnloop.IsRetriable(err), "%s: %v", statement, err)
				_, err = txnlooptest.Call(k.Context(), h, records(n, n+1)...)
				require.NoError(k, err)
				n += 2
			}
		}
		require.Equal(k, upTo(n), k.effects())
	})
}

func TestCommitThatFailsForItsWritesIsNotRetriable(t *testing.T) {
	on(t, []dbtest.Kind{dbtest.Postgres, dbtest.SQLite}, func(k *kit) {
		k.exec("CREATE TABLE nodes (id integer PRIMARY KEY, parent integer REFERENCES nodes DEFERRABLE INITIALLY DEFERRED)")
		statements := []string{"INSERT INTO nodes VALUES (1, 2)", "SELECT 1/0"}
		if k.d.Kind == dbtest.SQLite {
			k.reopen("_pragma=foreign_keys(1)")
			statements[1] = "INSERT OR ROLLBACK INTO nodes VALUES (1, 1), (1, 1)"
		}
		for _, statement := range statements {
			_, err := txnlooptest.Call(k.Context(), k.handler(func(ctx context.Context, tx *sql.Tx, _ *kgo.Record) error {
				_, _ = tx.ExecContext(ctx, statement)
				return nil
			}), records(1)...)
			require.ErrorContains(k, err, "inbox: commit: ")
			require.False(k, txnloop.IsRetriable(err), "%v", err)
		}
		k.call(apply, records(1)...)
		require.Equal(k, []int{1}, k.effects())
	})
}

func TestFunctionThatCommitsIsStoppedBeforeItLosesRecords(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.produce(5)
		err := k.start(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if err := apply(ctx, tx, r); err != nil {
				return err
			}
			return tx.Commit()
		})).wait()
		require.ErrorIs(k, err, inbox.ErrInvalid)
		require.ErrorContains(k, err, "must neither commit nor roll back")
		k.start(k.handler(apply)).finish()
		require.Equal(k, upTo(5), k.effects())
	})
}

func TestConcurrentCallsWithTheSameRecordsApplyThemOnce(t *testing.T) {
	onEach(t, func(k *kit) {
		if k.d.Kind == dbtest.Postgres { // with statistics, renewals would lock so few marks in the table's order, and could deadlock
			k.exec("ALTER TABLE inbox SET (autovacuum_enabled = false)")
		}
		h := k.warm(apply)
		var all errgroup.Group
		for i := range 6 {
			input := records(upTo(100)[i*5:]...)
			if i%2 == 1 {
				slices.Reverse(input)
			}
			all.Go(func() error {
				for {
					_, err := txnlooptest.Call(k.Context(), h, input...)
					// InnoDB can deadlock on the gaps that a rollback leaves, whatever the order. SQLite's writers
					// poll for the lock, so one may starve.
					if !txnloop.IsRetriable(err) || !strings.Contains(err.Error(), "Error 1213") && !strings.Contains(err.Error(), "SQLITE_BUSY") {
						return err
					}
				}
			})
		}
		require.NoError(k, all.Wait())
		require.ElementsMatch(k, upTo(100), k.effects())
	})
}

// INSERT IGNORE must not take the timeout for an existing mark, since the other transaction may still fail.
func TestUncommittedMarkDoesNotSkipItsRecord(t *testing.T) {
	on(t, except(dbtest.SQLite), func(k *kit) {
		if k.d.Kind == dbtest.Postgres {
			k.reopen("lock_timeout=100")
		} else {
			k.reopen("innodb_lock_wait_timeout=1")
		}
		var inner error
		_, err := txnlooptest.Call(k.Context(), k.handler(func(ctx context.Context, _ *sql.Tx, r *kgo.Record) error {
			_, inner = txnlooptest.Call(ctx, k.handler(apply), r)
			return errBad
		}), records(1)...)
		require.ErrorIs(k, err, errBad)
		require.ErrorContains(k, inner, "timeout")
		require.True(k, txnloop.IsRetriable(inner))
	})
}

func TestFunctionGetsTheRecordsTraceAndTheCallsDeadline(t *testing.T) {
	on(t, sqlite, func(k *kit) {
		type key struct{}
		input := records(1, 2)
		input[0].Context = context.WithValue(context.Background(), key{}, int64(1))
		input[1].Context = context.WithValue(context.Background(), key{}, int64(2))
		ctx, cancel := context.WithTimeout(k.Context(), patience)
		defer cancel()
		var got []any
		_, err := txnlooptest.Call(ctx, k.handler(func(ctx context.Context, _ *sql.Tx, _ *kgo.Record) error {
			_, hasDeadline := ctx.Deadline()
			got = append(got, ctx.Value(key{}), hasDeadline)
			return nil
		}), input...)
		require.NoError(k, err)
		require.Equal(k, []any{int64(1), true, int64(2), true}, got)
	})
}

func TestConcurrentMigrationsSucceed(t *testing.T) {
	onEach(t, func(k *kit) {
		schema := map[dbtest.Kind]string{dbtest.Postgres: "public", dbtest.SQLite: "main", dbtest.MariaDB: k.d.Name, dbtest.MySQL: k.d.Name}[k.d.Kind]
		k.box = inbox.New(k.d.Dialect(), k.group, inbox.Table(schema+".Order"))
		// On PostgreSQL, IF NOT EXISTS waits for another transaction that creates the table, and then fails.
		var first *sql.Tx
		if k.d.Kind == dbtest.Postgres {
			var err error
			first, err = k.db.BeginTx(k.Context(), nil)
			require.NoError(k, err)
			_, err = first.Exec(k.box.Schema()[0])
			require.NoError(k, err)
		}
		var all errgroup.Group
		for range 8 {
			all.Go(func() error { return k.box.Migrate(k.Context(), k.plain) })
		}
		if first != nil {
			k.await("a migration that waits", func() bool {
				return k.ints("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'transactionid'")[0] > 0
			})
			require.NoError(k, first.Commit())
		}
		require.NoError(k, all.Wait())
		k.exec(k.box.Schema()...)
		k.call(apply, records(1, 1)...)
		require.Equal(k, []int{1}, k.effects())
		require.Zero(k, k.marks(), "in the default table")
	})
}

func TestMigrateRejectsAnotherTableWithTheName(t *testing.T) {
	onEach(t, func(k *kit) {
		err := inbox.New(k.d.Dialect(), k.group, inbox.Table("effects")).Migrate(k.Context(), k.plain)
		require.ErrorContains(k, err, "choose a different one")
	})
}
