package inboxtest_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

// These tests follow the advice of docs/reference/inbox.md and sql.md, beside the case that it protects against.

func TestWrappedHandlerNeedsARewindThatNoErrorDemands(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		wrapped := func() txnloop.Handler { return counting(k.handler(apply), new(atomic.Int64)) }
		k.produce(10)
		k.process(10, wrapped())
		k.loseFrom(5)
		_, highest, _ := k.documentedOffsets()
		k.produce(1)
		k.process(1, wrapped())
		require.Equal(k, append(upTo(5), 10), k.effects(), "without a rewind, the loss goes unnoticed")

		k.commitOffset(0, highest)
		k.process(k.produced-int(highest), wrapped())
		require.ElementsMatch(k, upTo(11), k.effects())
	})
}

func TestConcurrentGroupMustBeRewoundToItsLowestMark(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.processNew(10, txnloop.Concurrency(4))
		k.loseFrom(7)
		k.exec("DELETE FROM inbox WHERE inbox.offset = 3", "DELETE FROM effects WHERE n = 3") // it finished after the backup
		lowest, highest, _ := k.documentedOffsets()

		k.commitOffset(0, highest)
		k.process(10-int(highest), k.handler(apply), txnloop.Concurrency(4))
		require.NotContains(k, k.effects(), 3)
		k.commitOffset(0, lowest)
		k.process(10-int(lowest), k.handler(apply), txnloop.Concurrency(4))
		require.ElementsMatch(k, upTo(10), k.effects())
	})
}

func TestShareGroupIsExactAfterARewindAndANewGeneration(t *testing.T) {
	on(t, sqlite, func(base *kit) {
		k := base.withCluster(1, true)
		k.processNew(10)
		k.loseFrom(5)
		lowest, _, _ := k.documentedOffsets()
		k.processNew(1)
		require.ElementsMatch(k, append(upTo(5), 10), k.effects(), "without a rewind, the loss goes unnoticed")

		rewind := kmsg.NewPtrAlterShareGroupOffsetsRequest() // what kafka-share-groups.sh sends
		rewind.GroupID = k.group
		rewind.Topics = []kmsg.AlterShareGroupOffsetsRequestTopic{{
			Topic: k.in, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: lowest}},
		}}
		resp, err := rewind.RequestWith(k.Context(), k.raw)
		require.NoError(k, err)
		require.NoError(k, kerr.ErrorForCode(resp.ErrorCode))
		require.ErrorIs(k, k.start(k.handler(apply)).outcome(1), shareconsumer.ErrClaimLogConfig, "without a new generation")
		_, err = shareconsumer.BumpGeneration(k.Context(), k.nc, k.claimLog, k.group)
		require.NoError(k, err)
		k.process(11, k.handler(apply))
		require.ElementsMatch(k, upTo(11), k.effects())
	})
}

func TestPartitionWithoutMarksIsRewoundToBeforeTheBackup(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		const keepFor = 24 * time.Hour
		backupAt := time.Now()
		waiting := &kgo.Record{Topic: k.in, Value: []byte("0"), Timestamp: backupAt.Add(-time.Hour)} // the group was an hour behind
		require.NoError(k, k.raw.ProduceSync(k.Context(), waiting).FirstErr())
		k.produced++
		k.produce(2)
		k.process(3, k.handler(apply))
		k.loseFrom(0)
		rewindTo := func(at time.Time) {
			listed, err := kadm.NewClient(k.raw).ListOffsetsAfterMilli(k.Context(), at.UnixMilli(), k.in)
			require.NoError(k, err)
			offset := listed[k.in][0].Offset
			k.commitOffset(0, offset)
			k.process(3-int(offset), k.handler(apply))
		}
		rewindTo(backupAt)
		require.Equal(k, []int{1, 2}, k.effects())
		rewindTo(backupAt.Add(-keepFor))
		require.ElementsMatch(k, upTo(3), k.effects())
	})
}

func TestOriginalOfACopyWithoutAnOriginMustBeRejectedAgain(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		rejectOriginal := func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if r.Offset == 0 {
				return inbox.Reject(errBad)
			}
			return apply(ctx, tx, r)
		}
		original := k.produce(1)[0]
		require.NoError(k, k.raw.ProduceSync(k.Context(), &kgo.Record{Topic: k.in, Key: original.Key, Value: original.Value}).FirstErr())
		k.process(2, k.handler(rejectOriginal))

		k.commitOffset(0, 0)
		k.process(2, k.handler(rejectOriginal))
		require.Equal(k, []int{0}, k.effects())
		k.commitOffset(0, 0)
		k.process(2, k.handler(apply))
		require.Equal(k, []int{0, 0}, k.effects())
	})
}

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

func TestInboxCanBePartitionedByAColumnOfItsKey(t *testing.T) {
	on(t, postgres, func(k *kit) {
		k.exec("ALTER TABLE inbox RENAME TO plain", `CREATE TABLE inbox (LIKE plain INCLUDING ALL) PARTITION BY HASH ("offset")`,
			"CREATE TABLE even PARTITION OF inbox FOR VALUES WITH (MODULUS 2, REMAINDER 0)",
			"CREATE TABLE odd PARTITION OF inbox FOR VALUES WITH (MODULUS 2, REMAINDER 1)")
		l := k.withCluster(1, false)
		l.processNew(5)
		l.commitOffset(0, 0)
		l.process(5, k.handler(apply))
		require.Equal(k, upTo(5), k.effects())
	})
}

func TestTenantsShareTablesWhoseNamesIncludeTheSchema(t *testing.T) {
	on(t, postgres, func(k *kit) {
		qualified, unqualified := outbox.New(outbox.Postgres, outbox.Table("public.outbox")), outbox.New(outbox.Postgres)
		require.NoError(k, qualified.Migrate(k.Context(), k.plain))
		k.exec("CREATE SCHEMA tenant", "CREATE TABLE tenant.outbox (LIKE outbox INCLUDING ALL)", "CREATE TABLE tenant.inbox (LIKE inbox INCLUDING ALL)")
		k.db.SetMaxOpenConns(1) // so that each transaction gets the connection with the tenant's search_path
		asTenant := func(out *outbox.Box) handleFunc {
			return func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
				_, err := tx.ExecContext(ctx, "SET search_path = tenant, public")
				return errors.Join(err, out.Add(ctx, tx, &kgo.Record{Topic: "bills", Value: r.Value}))
			}
		}
		const counts = "SELECT count(*) FROM public.outbox UNION ALL SELECT count(*) FROM tenant.outbox"
		k.configure(inbox.Table("public.inbox"))
		k.call(asTenant(qualified), records(0)...)
		k.call(asTenant(qualified), records(0)...)
		require.Equal(k, []int{1, 0}, k.ints(counts))

		k.configure()
		k.call(asTenant(unqualified), records(0)...)
		require.Equal(k, []int{1, 1}, k.ints(counts), "the record is applied again, and no relay sees its row")
	})
}

func TestOnlyAnInnoDBTableUndoesAFailedRecord(t *testing.T) {
	for engine, want := range map[string][]int{"InnoDB": {0}, "MyISAM": {0, 0}} {
		t.Run(engine, func(t *testing.T) {
			onMySQL(t, func(k *kit) {
				k.exec("ALTER TABLE effects ENGINE = " + engine)
				_, err := txnlooptest.Call(k.Context(), k.handler(failing(errBad, 0)), records(0)...)
				require.ErrorIs(k, err, errBad)
				k.call(apply, records(0)...)
				require.Equal(k, want, k.effects())
			})
		})
	}
}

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

func TestLockingReadsMissNothingInABatchAtAnyIsolation(t *testing.T) {
	for _, lock := range []string{"", "FOR UPDATE", "LOCK IN SHARE MODE"} {
		t.Run(lock, func(t *testing.T) {
			onMySQL(t, func(k *kit) {
				k.exec("CREATE TABLE others (n int PRIMARY KEY)")
				missed, transactions := 0, make(map[*sql.Tx]bool)
				k.callWith(k.warm(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
					transactions[tx] = true
					_, err := k.plain.ExecContext(ctx, "INSERT IGNORE INTO others VALUES (?)", number(r))
					var seen int
					err = errors.Join(err, tx.QueryRowContext(ctx, fmt.Sprint("SELECT count(*) FROM others WHERE n = ? ", lock), number(r)).Scan(&seen))
					missed += 1 - seen
					return err
				}), records(upTo(10)...)...)
				require.Less(k, len(transactions), 10, "no records have shared a transaction")
				require.Equal(k, lock == "", missed > 0)
			})
		})
	}
}
