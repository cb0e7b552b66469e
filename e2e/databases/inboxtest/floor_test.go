package inboxtest_test

import (
	"context"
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

func TestRecordBelowTheFloorEndsRun(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		h := k.handler(apply)
		k.produce(20)
		k.process(20, h)
		k.age(48, 12)
		require.Equal(k, 12, k.trim())

		k.commitOffset(0, 11)
		require.ErrorIs(k, k.start(h).outcome(1), inbox.ErrTrimmed)
		_, err := kadm.NewClient(k.raw).DeleteGroup(k.Context(), k.group) // as if its offsets had expired
		require.NoError(k, err)
		require.ErrorContains(k, k.start(k.execOnly(apply)).outcome(1), "reset this partition to offset 12 or later")

		k.commitOffset(0, 12)
		k.process(8, h)
		require.Equal(k, upTo(20), k.effects())
	})
}

func TestShareGroupStopsBelowTheFloor(t *testing.T) {
	on(t, sqlite, func(base *kit) {
		k := base.withCluster(1, true)
		k.processNew(5)
		k.age(48, 5)
		require.Equal(k, 5, k.trim())
		k.group = "rewound"
		k.exec(`UPDATE inbox SET "group" = 'rewound'`)
		k.connect(k.opts)
		k.configure()
		require.ErrorIs(k, k.start(k.handler(apply)).outcome(1), inbox.ErrTrimmed)
		k.recreateTopic()
		k.processNew(3)
	})
}

func TestRecreatedTopicGetsItsOwnFloor(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		k.processNew(10)
		k.age(48, 3)
		require.Equal(k, 3, k.trim())
		k.recreateTopic()
		k.processNew(10)
		k.age(48, 10)
		require.Equal(k, floorRow+7+10, k.trim())
		require.Equal(k, []int{10}, k.ints("SELECT inbox.offset FROM inbox"))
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
				k.age(48, 10)
				k.await("the marks to be trimmed", func() bool { return k.marks() == 10+floorRow })
				k.loseFrom(15)
				require.ErrorContains(k, loop.feed(1), "to offset 15 ")
			})
		})
	}
}
