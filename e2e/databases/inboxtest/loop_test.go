package inboxtest_test

import (
	"context"
	"database/sql"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

// abortOnce fails the next Kafka transaction.
func (k *loopKit) abortOnce() *txntest.Injection {
	return k.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.TransactionAbortable.Code})
}

// counting wraps h, and counts the records of its successful calls.
func counting(h txnloop.Handler, n *atomic.Int64) txnloop.Handler {
	return func(ctx context.Context, tx *txnloop.Tx, all []*kgo.Record) error {
		err := h(ctx, tx, all)
		if err == nil {
			n.Add(int64(len(all)))
		}
		return err
	}
}

func TestAbortRepeatsNoEffectAndLosesNeitherOutputNorDeadLetter(t *testing.T) {
	onGroups(t, dbtest.Kinds(), 1, func(k *loopKit) {
		out := outbox.New(k.d.Dialect())
		require.NoError(k, out.Migrate(k.Context(), k.plain))
		k.produce(20)
		abort := k.abortOnce()
		var handled atomic.Int64
		k.start(counting(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if err := out.Add(ctx, tx, &kgo.Record{Topic: "bills", Value: r.Value}); err != nil {
				return err
			}
			return failing(inbox.Reject(errBad), 0)(ctx, tx, r)
		}), &handled)).finish()
		require.Equal(k, 1, abort.Hits())
		require.Greater(k, handled.Load(), int64(20), "nothing was redelivered")
		require.ElementsMatch(k, upTo(20)[1:], k.effects())
		require.Equal(k, []int{0}, k.committed(k.letters))

		relay, err := out.Relay(k.plain, k.nc, "relay")
		require.NoError(k, err)
		ctx, stop := context.WithCancel(k.Context())
		done := make(chan error, 1)
		go func() { done <- relay.Run(ctx) }()
		k.await("the relay", func() bool { return k.ints("SELECT count(*) FROM outbox")[0] == 0 })
		stop()
		require.NoError(k, <-done)
		require.ElementsMatch(k, upTo(20)[1:], k.committed("bills"))
	})
}

func TestRunningBalanceSurvivesLostCommitResponses(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		k.exec("CREATE TABLE balance (total bigint)", "INSERT INTO balance VALUES (0)")
		k.produce(100)
		commits := 0
		lost := k.faults.Inject(sqlfault.Fault{Match: "^COMMIT$", Action: sqlfault.FailAfter, Times: 6, If: func() bool { commits++; return commits%2 == 0 }})
		k.start(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			_, err := tx.ExecContext(ctx, fmt.Sprintf("UPDATE balance SET total = (total * 31 + %d) %% 1000003", number(r)))
			return err
		}), txnloop.MaxRecords(7), txnloop.RetryFor(0)).finish()
		require.Equal(k, 6, lost.Hits())
		want := 0
		for n := range 100 {
			want = (want*31 + n) % 1000003
		}
		require.Equal(k, []int{want}, k.ints("SELECT total FROM balance"))
		require.Empty(k, k.committed(k.letters))
	})
}

func TestConcurrentMembersApplyEachRecordOnceDespiteFaults(t *testing.T) {
	onGroups(t, dbtest.Kinds(), 3, func(k *loopKit) {
		k.produce(90)
		abort := k.abortOnce()
		lost := k.faults.Inject(sqlfault.Fault{Match: "^COMMIT$", Action: sqlfault.FailAfter, Skip: 10, Times: 3})
		k.start(k.handler(apply), txnloop.Members(2), txnloop.Concurrency(4)).finish()
		require.Equal(k, 1, abort.Hits())
		require.Equal(k, 3, lost.Hits())
		require.ElementsMatch(k, upTo(90), k.effects())
	})
}

// probing wraps h, and counts its probes.
func probing(h txnloop.Handler, probes *atomic.Int64) txnloop.Handler {
	return func(ctx context.Context, tx *txnloop.Tx, all []*kgo.Record) error {
		if tx.IsProbe() {
			defer probes.Add(1)
		}
		return h(ctx, tx, all)
	}
}

func TestProbeLeavesNoEffect(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		k.produce(4)
		var probes atomic.Int64
		// The first record fails until the record that it has been probed with has returned.
		k.start(probing(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if number(r) == 0 && probes.Load() == 0 {
				return errBad
			}
			return apply(ctx, tx, r)
		}), &probes), txnloop.ProbeAhead(), txnloop.RetryFor(time.Second)).finish()
		require.Positive(k, probes.Load())
		require.Equal(k, upTo(4), k.effects())
	})
}

func TestProbeOfAMarkedRecordDoesNotHideAnOutage(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.call(apply, k.produce(2)[1])
		var probes atomic.Int64
		loop := k.start(probing(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if probes.Load() < 3 {
				return errBad
			}
			return apply(ctx, tx, r)
		}), &probes), txnloop.ProbeAhead(), txnloop.RetryFor(0))
		k.await("three probes", func() bool { return probes.Load() >= 3 || loop.Stats().Records > 0 })
		loop.finish()
		require.Empty(k, k.committed(k.letters))
		require.Equal(k, []int{1, 0}, k.effects())
	})
}

func TestProbeThatMeetsItsOwnRowStillExposesAPoisonRecord(t *testing.T) {
	onGroups(t, dbtest.Kinds(), 1, func(k *loopKit) {
		k.exec("CREATE UNIQUE INDEX once ON effects (n)")
		k.call(apply, k.produce(2)[1])
		k.start(k.handler(failing(errBad, 0)), txnloop.RetryFor(time.Second)).finish()
		require.Equal(k, []int{0}, k.committed(k.letters))
		require.Equal(k, []int{1}, k.effects())
	})
}

func TestDatabaseRestartMakesNoDeadLetters(t *testing.T) {
	t.Parallel()
	for _, kind := range except(dbtest.SQLite) {
		t.Run(string(kind), func(t *testing.T) {
			t.Parallel()
			server := dbtest.Own(t, kind)
			d, err := server.Create(t.Context())
			require.NoError(t, err)
			k := newKit(t, d).withCluster(2, false)
			k.plain.SetMaxIdleConns(0)
			k.produce(60)
			midway := k.faults.Inject(sqlfault.Fault{Match: "INTO effects", Skip: 25, Action: sqlfault.FreezeBefore})
			loop := k.start(k.handler(apply), txnloop.RetryFor(0), txnloop.MaxRecords(10))
			k.awaitHit(midway)
			server.Kill()
			midway.Release()
			// A call that comes a second after the last check of the floor fails at that check, before it begins.
			k.await("retries", func() bool { return len(k.failed("inbox: begin"))+len(k.failed("inbox: check")) >= 4 })
			require.NoError(t, server.Restart(t.Context()))
			loop.finish()
			require.NotEmpty(t, k.failed("inbox: roll back"))
			for _, err := range k.failed("inbox: ") {
				require.True(t, txnloop.IsRetriable(err), "%v", err)
			}
			require.Empty(t, k.committed(k.letters))
			require.ElementsMatch(t, upTo(60), k.effects())
		})
	}
}

// The first record of one member freezes with the lock of a row, which the other member's first record needs.
func TestFrozenMemberLosesItsLocksBeforeOthersAreDeadLettered(t *testing.T) {
	on(t, except(dbtest.SQLite), func(base *kit) {
		k := base.withCluster(2, false)
		k.reopen(map[dbtest.Kind]string{
			dbtest.Postgres: "lock_timeout=500",
			dbtest.MariaDB:  "innodb_lock_wait_timeout=1&idle_transaction_timeout=2",
			dbtest.MySQL:    "innodb_lock_wait_timeout=1&wait_timeout=2",
		}[k.d.Kind])
		k.exec("CREATE TABLE balance (total bigint)", "INSERT INTO balance VALUES (0)")
		k.produce(6)
		locked := make(chan struct{})
		frozen := k.faults.Inject(sqlfault.Fault{Match: "^UPDATE balance", Action: sqlfault.FreezeAfter, OnHit: func() { close(locked) }})
		var updates atomic.Int32
		loop := k.start(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if number(r) < 2 {
				if updates.Add(1) > 1 {
					<-locked // or this update could overtake the one that freezes, and never wait for its lock
				}
				if _, err := tx.ExecContext(ctx, "UPDATE balance SET total = total + 1"); err != nil {
					return err
				}
			}
			return apply(ctx, tx, r)
		}), txnloop.Concurrency(4), txnloop.RetryFor(12*time.Second), txnloop.HandlerTimeout(12*time.Second))
		k.awaitHit(frozen)
		k.await("the record that needs the lock", func() bool { return len(k.effects()) >= 5 || len(k.committed(k.letters)) > 0 })
		frozen.Release()
		loop.finish()
		require.Empty(k, k.committed(k.letters))
		require.ElementsMatch(k, upTo(6), k.effects())
		require.Equal(k, []int{2}, k.ints("SELECT total FROM balance"))
	})
}

func TestIdleTimeoutLastsForOneTransaction(t *testing.T) {
	onLoop(t, postgres, func(k *loopKit) {
		const show = "SHOW idle_in_transaction_session_timeout"
		k.reopen("idle_in_transaction_session_timeout=7min")
		k.db.SetMaxOpenConns(1)
		for _, test := range []struct {
			want string
			box  []inbox.Opt
			loop []txnloop.Opt
		}{
			{want: "30s"},
			{want: "2min", loop: []txnloop.Opt{txnloop.RetryFor(4 * time.Minute)}},
			{want: "15s", loop: []txnloop.Opt{txnloop.RetryFor(0)}},
			{want: "1h", box: []inbox.Opt{inbox.IdleTimeout(time.Hour)}},
			{want: "7min", box: []inbox.Opt{inbox.IdleTimeout(0)}},
		} {
			k.configure(test.box...)
			k.produce(1)
			var during, after string
			loop := k.start(k.handler(func(ctx context.Context, tx *sql.Tx, _ *kgo.Record) error {
				return tx.QueryRowContext(ctx, show).Scan(&during)
			}), test.loop...)
			loop.awaitRecords(1)
			loop.stop()
			require.NoError(k, k.db.QueryRow(show).Scan(&after))
			require.Equal(k, test.want, during)
			require.Equal(k, "7min", after)
		}
	})
}

// IdleTimeout's doc comment advises raising it for such a function.
func TestFunctionThatWaitsForAServiceNeedsALongerIdleTimeout(t *testing.T) {
	on(t, postgres, func(k *kit) {
		waiting := func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if _, err := k.plain.ExecContext(ctx, "SELECT pg_sleep(0.3)"); err != nil { // the other service
				return err
			}
			return apply(ctx, tx, r)
		}
		k.configure(inbox.IdleTimeout(20 * time.Millisecond))
		_, err := txnlooptest.Call(k.Context(), k.handler(waiting), records(0)...)
		require.Error(k, err)
		k.configure(inbox.IdleTimeout(time.Minute))
		k.call(waiting, records(0)...)
		require.Equal(k, []int{0}, k.effects())
	})
}

func TestSlowRecordsAreCommittedInParts(t *testing.T) {
	for name, isWrapped := range map[string]bool{"direct": false, "wrapped": true} {
		t.Run(name, func(t *testing.T) {
			onLoop(t, dbtest.Kinds(), func(k *loopKit) {
				k.produce(25)
				removals := k.faults.Inject(sqlfault.Fault{Match: removal, Times: sqlfault.Forever})
				calls := make(map[time.Time]bool) // by their deadlines
				h := k.warm(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
					deadline, _ := ctx.Deadline()
					calls[deadline] = true
					<-time.After(200 * time.Millisecond)
					return apply(ctx, tx, r)
				})
				var handled atomic.Int64
				timeout := patience
				if isWrapped { // its first call cannot finish
					h, timeout = counting(h, &handled), 4*time.Second
				}
				k.start(h, txnloop.HandlerTimeout(timeout)).finish()
				require.Equal(k, upTo(25), k.effects())
				require.Positive(k, removals.Hits())
				if isWrapped {
					require.Equal(k, int64(25), handled.Load(), "a wrapper has succeeded with records that were left")
				} else {
					require.Greater(k, len(calls), 1, "no records were left for the next call")
				}
			})
		})
	}
}

func TestRecordThatHangsIsDeadLettered(t *testing.T) {
	onLoop(t, postgres, func(k *loopKit) {
		k.produce(3)
		k.start(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if number(r) == 1 {
				_, err := tx.ExecContext(ctx, "SELECT pg_sleep(20)") // it keeps its locks if the cancel request is lost
				return err
			}
			return apply(ctx, tx, r)
		}), txnloop.HandlerTimeout(2*time.Second), txnloop.RetryFor(0)).finish()
		require.Equal(k, []int{1}, k.committed(k.letters))
		require.Equal(k, []int{0, 2}, k.effects())
	})
}

func TestBoxOfAnotherGroupEndsRun(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.produce(1)
		k.box = inbox.New(k.d.Dialect(), "shipping")
		loop := k.start(k.handler(apply))
		k.await("the call", func() bool { return len(k.failed(""))+len(k.effects()) > 0 })
		require.Empty(k, k.effects())
		require.ErrorIs(k, loop.wait(), inbox.ErrInvalid)
		require.ErrorContains(k, loop.wait(), `the loop's group, "billing"`)
	})
}

func TestTxnlooptestRunsAnInboxOfAnyGroup(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		ctx, cancel := context.WithTimeout(k.Context(), patience)
		defer cancel()
		require.NoError(k, txnlooptest.Run(ctx, k.cluster, k.handler(apply), records(0, 1)))
		require.Equal(k, []int{0, 1}, k.effects())
	})
}

func TestPgxTransactionsWork(t *testing.T) {
	on(t, postgres, func(k *kit) {
		for i, mode := range []string{"cache_statement", "exec", "simple_protocol"} {
			conn, err := pgx.Connect(k.Context(), k.d.DSN+"&default_query_exec_mode="+mode)
			require.NoError(k, err)
			call := func(handle func(context.Context, pgx.Tx, *kgo.Record) error, numbers ...int) error {
				_, err := txnlooptest.Replay(k.Context(), inbox.Handler(k.box, func(ctx context.Context) (pgx.Tx, outbox.Tx, error) {
					tx, err := conn.Begin(ctx)
					return tx, outbox.Pgx(ctx, tx), err
				}, handle), records(numbers...)...)
				return err
			}
			require.NoError(k, call(func(ctx context.Context, tx pgx.Tx, r *kgo.Record) error {
				_, err := tx.Exec(ctx, insertEffect(r))
				return err
			}, upTo(4*(i+1))...))
			require.ErrorIs(k, call(func(ctx context.Context, tx pgx.Tx, _ *kgo.Record) error { return tx.Rollback(ctx) }, 99), inbox.ErrInvalid)

			err = call(func(ctx context.Context, tx pgx.Tx, _ *kgo.Record) error {
				_, err := tx.Exec(ctx, "SELECT pg_terminate_backend(pg_backend_pid())")
				return err
			}, 99)
			require.True(k, txnloop.IsRetriable(err), "%v", err)
			require.True(k, conn.IsClosed())
		}
		require.Equal(k, upTo(12), k.effects())
	})
}

func TestSkippedRecordsDoNotHideAnOutage(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.call(apply, k.produce(20)[:5]...)
		var probes atomic.Int64
		loop := k.start(probing(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if probes.Load() < 3 {
				return errBad
			}
			return apply(ctx, tx, r)
		}), &probes), txnloop.ProbeAhead(), txnloop.RetryFor(0))
		k.await("three probes", func() bool { return probes.Load() >= 3 || loop.Stats().DeadLetters > 0 })
		loop.finish()
		require.Empty(k, k.committed(k.letters))
		require.Equal(k, upTo(20), k.effects())
	})
}
