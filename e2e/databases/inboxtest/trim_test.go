package inboxtest_test

import (
	"context"
	"database/sql"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txntest"
)

// floorRow is the row that trimming leaves in a partition.
const floorRow = 1

func ignore(context.Context, *sql.Tx, *kgo.Record) error { return nil }

// expireMarksBelow makes the marks below an offset older than the default KeepFor of a day, so that trimming may
// delete them.
func (k *kit) expireMarksBelow(offset int) { k.ageMarksBelow(offset, 48*time.Hour) }

// ageMarksBelow sets the age of the rows below an offset.
func (k *kit) ageMarksBelow(offset int, age time.Duration) {
	created, zone := time.Now().UTC().Add(-age).Format(time.DateTime), ""
	if k.d.Kind == dbtest.Postgres {
		zone = "Z"
	}
	k.exec(fmt.Sprintf(`UPDATE inbox SET created = '%s%s' WHERE inbox.offset < %d`, created, zone, offset))
}

func (k *loopKit) commitOffset(partition int32, offset int64) {
	var offsets kadm.Offsets
	offsets.AddOffset(k.in, partition, offset, -1)
	require.NoError(k, kadm.NewClient(k.raw).CommitAllOffsets(k.Context(), k.group, offsets))
}

// trim returns the number of rows that it has deleted.
func (k *loopKit) trim() int {
	k.Helper()
	n, err := k.box.Trim(k.Context(), k.db, k.nc)
	require.NoError(k, err)
	return int(n)
}

func TestTrimDeletesOnlyOldMarksBelowTheGroupsOffset(t *testing.T) {
	onEach(t, func(base *kit) {
		k := base.withCluster(2, false)
		k.call(ignore, append(records(upTo(2600)...), &kgo.Record{Topic: k.in, Partition: 1}, &kgo.Record{Topic: "deleted"})...)
		_, err := txnlooptest.Call(k.Context(), inbox.Handler(inbox.New(k.d.Dialect(), "other"), inbox.SQL(k.db), ignore), records(0)...)
		require.NoError(k, err)
		k.ageMarksBelow(2600, 23*time.Hour)
		k.ageMarksBelow(2300, 25*time.Hour)
		require.Zero(k, k.trim(), "the group has no offsets")

		k.commitOffset(0, 2100)
		batches := k.faults.Inject(sqlfault.Fault{Match: "^DELETE.*created", Times: sqlfault.Forever})
		require.Equal(k, 2100, k.trim())
		require.Equal(k, 3, batches.Hits())

		k.commitOffset(0, 2500)
		require.Equal(k, 200, k.trim())
		require.Equal(k, 303+floorRow, k.marks())
		k.configure(inbox.KeepFor(22 * time.Hour))
		require.Equal(k, 200, k.trim())

		k.call(apply, records(2499, 2500)...)
		require.Equal(k, []int{2499}, k.effects(), "without a loop, nothing checks the floor")
	})
}

func TestFrozenTrimBlocksNoInsertAndLeavesNoSetting(t *testing.T) {
	on(t, except(dbtest.SQLite), func(base *kit) {
		k := base.withCluster(2, false)
		k.configure(inbox.KeepFor(0))
		if k.d.Kind != dbtest.Postgres {
			k.reopen("innodb_lock_wait_timeout=2")
		}
		at := func(partition int32, offset int64) *kgo.Record {
			return &kgo.Record{Topic: k.in, Partition: partition, Offset: offset}
		}
		k.call(ignore, at(0, 0), at(1, 0), at(1, 1))
		k.commitOffset(1, 2)
		frozen := k.faults.Inject(sqlfault.Fault{Match: "^UPDATE", Action: sqlfault.FreezeAfter})
		done := make(chan error, 1)
		go func() {
			_, err := k.box.Trim(k.Context(), k.db, k.nc)
			done <- err
		}()
		k.awaitHit(frozen)
		k.call(ignore, at(0, 1), at(1, 2))
		frozen.Release()
		require.NoError(k, <-done)
		require.Equal(k, 3+floorRow, k.marks())

		if k.d.Kind != dbtest.Postgres { // the connection's next transaction must be REPEATABLE READ again
			k.db.SetMaxOpenConns(1)
			k.trim()
			k.call(func(ctx context.Context, tx *sql.Tx, _ *kgo.Record) error {
				var before, after int
				require.NoError(k, tx.QueryRowContext(ctx, "SELECT count(*) FROM effects").Scan(&before))
				k.exec("INSERT INTO effects (n) VALUES (1)")
				require.NoError(k, tx.QueryRowContext(ctx, "SELECT count(*) FROM effects").Scan(&after))
				require.Equal(k, before, after)
				return nil
			}, at(0, 2))
		}
	})
}

func (k *loopKit) testBackgroundTrim() {
	k.configure(inbox.KeepFor(0), inbox.TrimEvery(20*time.Millisecond))
	loop := k.start(k.handler(apply))
	for range 2 {
		k.produce(30)
		oldMarks := fmt.Sprint("SELECT count(*) FROM inbox WHERE inbox.offset < ", k.produced/k.partitions)
		k.await("the marks to be trimmed", func() bool {
			loop.awaitRecords(k.produced)
			if k.cluster == nil && k.isShare { // Kafka stores a start offset only with the next acknowledgement
				k.produce(k.partitions)
			}
			return k.ints(oldMarks)[0] == 0
		})
	}
	loop.finish()
	require.ElementsMatch(k, upTo(k.produced), k.effects())
}

func TestHandlerTrimsInTheBackground(t *testing.T) {
	onGroups(t, dbtest.Kinds(), 2, (*loopKit).testBackgroundTrim)
}

func TestTrimmingUnderLoadRepeatsNoEffectAfterAborts(t *testing.T) {
	onGroups(t, dbtest.Kinds(), 1, func(k *loopKit) {
		const rounds, perRound = 4, 40
		k.configure(inbox.KeepFor(time.Millisecond), inbox.TrimEvery(2*time.Millisecond))
		k.exec("CREATE TABLE balance (total bigint)", "INSERT INTO balance VALUES (0)")
		trims := k.faults.Inject(sqlfault.Fault{Match: "lowest_marks", Times: sqlfault.Forever})
		var handled atomic.Int64
		h := counting(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if _, err := tx.ExecContext(ctx, fmt.Sprint("UPDATE balance SET total = total + ", number(r))); err != nil {
				return err
			}
			return apply(ctx, tx, r)
		}), &handled)
		loop := k.start(func(ctx context.Context, tx *txnloop.Tx, all []*kgo.Record) error {
			err := h(ctx, tx, all)
			// Once trimming has begun, a whole batch of it runs between each SQL commit and its Kafka commit or abort.
			for before := trims.Hits(); before > 0 && trims.Hits() < before+2 && ctx.Err() == nil; {
				<-time.After(time.Millisecond)
			}
			return err
		}, txnloop.MaxRecords(perRound/2))
		k.produce(perRound)
		k.awaitHit(trims)
		for range rounds {
			abort := k.abortOnce()
			k.produce(perRound)
			loop.awaitRecords(k.produced - perRound + 1) // the next round begins while this one's records are waiting
			require.Equal(k, 1, abort.Hits())
		}
		loop.awaitRecords(k.produced)
		k.await("the marks to be trimmed", func() bool { return k.marks() == floorRow })
		loop.stop()
		require.GreaterOrEqual(k, handled.Load(), int64(k.produced+rounds), "an abort has redelivered nothing")
		require.Equal(k, []int{k.produced * (k.produced - 1) / 2}, k.ints("SELECT total FROM balance"))
		require.Equal(k, upTo(k.produced), k.ints("SELECT n FROM effects ORDER BY n"))
	})
}

func TestTrimWorksForAStoppedGroup(t *testing.T) {
	onGroups(t, sqlite, 1, func(k *loopKit) {
		k.configure(inbox.KeepFor(0), inbox.TrimEvery(0))
		k.produce(5)
		k.start(k.handler(apply)).finish()
		require.Equal(k, 5, k.marks())
		require.Equal(k, 5, k.trim())
	})
}

func TestTrimFindsNoOffsetsOnAClusterWithoutShareGroups(t *testing.T) {
	on(t, sqlite, func(k *kit) {
		require.Zero(k, k.withCluster(1, false, kfake.MaxVersions(kversion.V3_9_0())).trim())
	})
}

func TestTrimKeepsMarksAfterAnError(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.configure(inbox.KeepFor(0))
		k.call(ignore, records(0)...)
		k.commitOffset(0, 1)
		denied := k.cluster.Inject(txntest.Fault{Key: int16(kmsg.OffsetFetch), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.GroupAuthorizationFailed.Code})
		_, err := k.box.Trim(k.Context(), k.db, k.nc)
		require.Equal(k, 1, denied.Hits())
		require.ErrorContains(k, err, `missing DESCRIBE ACL on group "billing"`)

		for _, statement := range []string{"^BEGIN$", "^SELECT", "^DELETE", "^DELETE.*created", "^UPDATE", "^COMMIT$"} {
			k.faults.Inject(sqlfault.Fault{Match: statement, Action: sqlfault.FailBefore})
			n, err := k.box.Trim(k.Context(), k.db, k.nc)
			require.ErrorIs(k, err, sqlfault.ErrInjected)
			require.Zero(k, n)
		}
		require.Equal(k, 1, k.trim())
	})
}

func TestBackgroundTrimLogsAPanicAndContinues(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.configure(inbox.KeepFor(0), inbox.TrimEvery(10*time.Millisecond))
		var mustPanic atomic.Bool
		loop := k.start(inbox.Handler(k.box, func(ctx context.Context) (*sql.Tx, outbox.Tx, error) {
			if mustPanic.Swap(false) {
				panic("bug in Begin")
			}
			return inbox.SQL(k.db)(ctx)
		}, apply))
		loop.awaitStart()
		k.produce(1)
		loop.awaitRecords(1)
		mustPanic.Store(true) // only the trimming begins transactions now
		k.awaitLine("cannot trim marks group=billing err=the handler panicked: bug in Begin")
		k.produce(1)
		loop.awaitRecords(2)
		k.await("the marks to be trimmed", func() bool { return k.marks() == floorRow })
	})
}

func TestRunWaitsForItsTrimming(t *testing.T) {
	onLoopInBubble(t, func(k *loopKit) {
		k.configure(inbox.KeepFor(0), inbox.TrimEvery(10*time.Millisecond))
		k.produce(1)
		hung := k.faults.Inject(sqlfault.Fault{Match: "^DELETE", Action: sqlfault.Hang})
		var hasEnded atomic.Bool
		loop := k.start(inbox.Handler(k.box, func(ctx context.Context) (*sql.Tx, outbox.Tx, error) {
			tx, err := k.db.BeginTx(ctx, nil)
			return tx, slowRollback{tx, func() { hasEnded.Store(hung.Hits() > 0) }}, err
		}, apply))
		k.awaitHit(hung)
		loop.stop()
		require.True(k, hasEnded.Load())
	})
}

// slowRollback takes longer to roll back than an idle loop takes to stop.
type slowRollback struct {
	*sql.Tx
	done func()
}

func (s slowRollback) Rollback() error {
	defer s.done()
	<-time.After(time.Second)
	return s.Tx.Rollback()
}

func TestTrimOnKafkaNeedsOnlyTheLoopsACLs(t *testing.T) {
	t.Parallel()
	for name, isShare := range map[string]bool{"consumer": false, "share": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if isShare {
				kafkatest.Needs(t, kafkatest.ShareGroups)
			}
			c := kafkatest.Shared(t, kafkatest.Secured())
			k := &loopKit{kit: newKit(t, dbtest.New(t, dbtest.SQLite)), isShare: isShare, partitions: 2}
			k.group, k.in, k.letters = kafkatest.UniqueID(t), kafkatest.Topic(t, c, 2), kafkatest.Topic(t, c, 1)
			k.connect(c.Opts())
			user := kafkatest.UniqueID(t)
			require.NoError(t, c.AddUser(t.Context(), user))
			allow := func(resource kmsg.ACLResourceType, op kmsg.ACLOperation, names ...string) {
				for _, name := range names {
					require.NoError(t, c.Allow(t.Context(), user, resource, name, op))
				}
			}
			k.nc = k.client(c.UserOpts(user))
			k.configure()
			_, err := k.box.Trim(t.Context(), k.db, k.nc)
			require.ErrorIs(t, err, kerr.GroupAuthorizationFailed)

			allow(kmsg.ACLResourceTypeGroup, kmsg.ACLOperationRead, k.group)
			if isShare {
				allow(kmsg.ACLResourceTypeGroup, kmsg.ACLOperationDescribeConfigs, k.group)
			}
			allow(kmsg.ACLResourceTypeTopic, kmsg.ACLOperationRead, k.in, "ktxn-claims")
			allow(kmsg.ACLResourceTypeTopic, kmsg.ACLOperationWrite, k.letters, "ktxn-claims")
			allow(kmsg.ACLResourceTypeTransactionalId, kmsg.ACLOperationWrite, k.group+"/*")
			require.Zero(t, k.trim(), "the group does not exist yet")
			k.testBackgroundTrim()

			k.call(ignore, &kgo.Record{Topic: k.in})
			require.Positive(t, k.trim()) // a share group's last marks may go too
			require.Empty(t, k.ints("SELECT inbox.offset FROM inbox WHERE inbox.offset = 0"))
		})
	}
}

// A member that was frozen for a moment may hold the records that another has just skipped.
func TestRedeliveryRenewsMarks(t *testing.T) {
	onEach(t, func(base *kit) {
		k := base.withCluster(1, false)
		k.call(apply, records(upTo(6)...)...)
		k.expireMarksBelow(6)
		k.call(apply, records(2, 3, 4)...)
		k.commitOffset(0, 6)
		require.Equal(k, 2, k.trim(), "trimming stops at the first renewed mark")
		k.call(apply, records(2, 3, 4)...)
		require.Equal(k, upTo(6), k.effects())
	})
}
