package inboxtest_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
)

// Trimming leaves one row in a partition, its floor, at the offset after the last mark that it has deleted. A record
// below the floor may have taken effect, but no mark says so any longer.

func TestRecordBelowTheFloorEndsRun(t *testing.T) {
	const total, floor = 20, 12
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		h := k.handler(apply)
		k.produce(total)
		k.process(total, h)
		k.expireMarksBelow(floor)
		require.Equal(k, floor, k.trim())

		k.commitOffset(0, floor-1)
		require.ErrorIs(k, k.start(h).outcome(1), inbox.ErrTrimmed)
		_, err := kadm.NewClient(k.raw).DeleteGroup(k.Context(), k.group) // as if its offsets had expired
		require.NoError(k, err)
		require.ErrorContains(k, k.start(k.execOnly(apply)).outcome(1), fmt.Sprintf("reset this partition to offset %d or later", floor))

		k.commitOffset(0, floor)
		k.process(total-floor, h)
		require.Equal(k, upTo(total), k.effects())
	})
}

func TestShareGroupStopsBelowTheFloor(t *testing.T) {
	on(t, sqlite, func(base *kit) {
		k := base.withCluster(1, true)
		k.processNew(5)
		k.expireMarksBelow(5)
		require.Equal(k, 5, k.trim())
		// A new share group starts at offset 0. With the old group's floor, it is like the old group after a rewind.
		k.group = "rewound"
		k.exec(`UPDATE inbox SET "group" = 'rewound'`)
		k.connect(k.opts)
		k.configure()
		require.ErrorIs(k, k.start(k.handler(apply)).outcome(1), inbox.ErrTrimmed)
		k.recreateTopic() // the floor does not apply to the new topic
		k.processNew(3)
	})
}

func TestRecreatedTopicGetsItsOwnFloor(t *testing.T) {
	const recordsPerTopic, oldFloor = 10, 3
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		k.processNew(recordsPerTopic)
		k.expireMarksBelow(oldFloor)
		require.Equal(k, oldFloor, k.trim())
		k.recreateTopic()
		k.processNew(recordsPerTopic) // from offset 0, which is below the old topic's floor

		k.expireMarksBelow(recordsPerTopic)
		const rowsOfOldTopic = floorRow + recordsPerTopic - oldFloor // its floor, and the marks from there on
		require.Equal(k, rowsOfOldTopic+recordsPerTopic, k.trim(), "the rows of both topics")
		require.Equal(k, []int{recordsPerTopic}, k.ints("SELECT inbox.offset FROM inbox"), "only the new topic's floor remains")
	})
}

// A row that appears below the floor shows whether a later batch looks there.
func TestEachBatchBeginsAtTheFloor(t *testing.T) {
	onLoop(t, postgres, func(k *loopKit) {
		k.configure(inbox.KeepFor(0))
		k.call(ignore, records(upTo(1500)...)...)
		k.commitOffset(0, 1500)
		k.faults.Inject(sqlfault.Fault{Match: "^BEGIN$", Skip: 1, OnHit: func() { k.exec("INSERT INTO inbox VALUES ('billing', 'orders', 0, 7, 7)") }})
		require.Equal(k, 1500, k.trim())
		require.Equal(k, []int{7, 1500}, k.ints("SELECT inbox.offset FROM inbox ORDER BY 1"))
	})
}

func TestChecksAndTrimmingWorkWithPgxAndABeginThatQueries(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"cache_statement", "exec", "simple_protocol"} {
		t.Run(mode, func(t *testing.T) {
			onLoop(t, postgres, func(k *loopKit) {
				pool, err := pgxpool.New(k.Context(), k.d.DSN+"&default_query_exec_mode="+mode)
				require.NoError(k, err)
				k.Cleanup(pool.Close)
				k.configure(inbox.TrimEvery(5 * time.Millisecond))
				loop := k.start(inbox.Handler(k.box, func(ctx context.Context) (pgx.Tx, outbox.Tx, error) {
					tx, err := pool.BeginTx(ctx, pgx.TxOptions{BeginQuery: "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"})
					return tx, outbox.Pgx(ctx, tx), err
				}, func(context.Context, pgx.Tx, *kgo.Record) error { return nil }))
				require.NoError(k, loop.feed(20))
				k.expireMarksBelow(10)
				k.await("the marks to be trimmed", func() bool { return k.marks() == 10+floorRow })
				k.loseFrom(15)
				require.ErrorContains(k, loop.feed(1), "to offset 15 ")
			})
		})
	}
}

// docs/reference/inbox.md advises a KeepFor that covers both. The record took effect two days ago. The frozen process
// is a call without a loop, which checks no floor.
func TestKeepForMustOutlastARewindAndAFrozenProcess(t *testing.T) {
	t.Parallel()
	for keepFor, isEnough := range map[time.Duration]bool{24 * time.Hour: false, 72 * time.Hour: true} {
		t.Run(keepFor.String(), func(t *testing.T) {
			onLoop(t, sqlite, func(k *loopKit) {
				k.configure(inbox.KeepFor(keepFor))
				held := k.produce(1)
				k.process(1, k.handler(apply))
				k.ageMarksBelow(1, 48*time.Hour)
				k.trim()
				k.commitOffset(0, 0)
				want := []int{0}
				if isEnough {
					k.process(1, k.handler(apply))
				} else {
					require.ErrorIs(k, k.start(k.handler(apply)).outcome(1), inbox.ErrTrimmed)
					want = []int{0, 0}
				}
				require.Equal(k, []int{0}, k.effects())
				k.call(apply, held...)
				require.Equal(k, want, k.effects())
			})
		})
	}
}
