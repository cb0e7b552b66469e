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
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/e2e/databases/internal/sqlfault"
	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// loseFrom takes the database back to when each partition was at an offset.
func (k *loopKit) loseFrom(offset int) {
	k.exec(fmt.Sprint("DELETE FROM inbox WHERE inbox.offset >= ", offset), fmt.Sprint("DELETE FROM effects WHERE n >= ", offset*k.partitions))
}

// execOnly returns a handler whose transactions cannot return rows, like those of pgx.
func (k *kit) execOnly(handle handleFunc) txnloop.Handler {
	return inbox.Handler(k.box, func(ctx context.Context) (*sql.Tx, outbox.Tx, error) {
		tx, err := k.db.BeginTx(ctx, nil)
		return tx, struct{ outbox.Tx }{tx}, err
	}, handle)
}

// outcome returns the error of Run, or nil once the loop has committed n records.
func (r running) outcome(n int) error {
	r.k.Helper()
	ended := make(chan error, 1)
	go func() { ended <- r.wait() }()
	r.k.await(fmt.Sprint(n, " records"), func() bool { return len(ended) > 0 || r.Stats().Records >= int64(n) })
	if len(ended) > 0 {
		return <-ended
	}
	return nil
}

// feed produces n records, and returns the loop's outcome for all that were produced.
func (r running) feed(n int) error {
	r.k.produce(n)
	return r.outcome(r.k.produced)
}

// process runs a loop until it has committed n records.
func (k *loopKit) process(n int, h txnloop.Handler, opts ...txnloop.Opt) {
	k.Helper()
	loop := k.start(h, opts...)
	require.NoError(k, loop.outcome(n))
	loop.stop()
}

// processNew produces n records and applies them.
func (k *loopKit) processNew(n int, opts ...txnloop.Opt) {
	k.Helper()
	k.produce(n)
	k.process(n, k.handler(apply), opts...)
}

func TestRunningLoopStopsWhenTheDatabaseFallsBehind(t *testing.T) {
	onGroups(t, dbtest.Kinds(), 1, func(k *loopKit) {
		loop := k.start(k.handler(apply))
		require.NoError(k, loop.feed(20))
		require.NoError(k, loop.feed(10))
		k.loseFrom(20)
		err := loop.feed(10)
		require.ErrorIs(k, err, inbox.ErrDatabaseBehind)
		require.ErrorContains(k, err, map[bool]string{false: "to offset 20 ", true: "to offset 0 "}[k.isShare])
		require.ElementsMatch(k, upTo(20), k.effects(), "nothing may follow the hole")
	})
}

func TestNextOwnerNamesEveryPartitionThatIsBehind(t *testing.T) {
	onEach(t, func(base *kit) {
		k := base.withCluster(3, false)
		k.processNew(60)
		k.processNew(30)
		k.loseFrom(20)
		k.exec("DELETE FROM inbox WHERE inbox.partition = 2", "DELETE FROM effects WHERE n % 3 = 2")
		k.produce(1)
		for _, h := range []txnloop.Handler{k.handler(apply), k.execOnly(apply)} {
			err := k.start(h).outcome(1)
			require.ErrorIs(k, err, inbox.ErrDatabaseBehind)
			require.ErrorContains(k, err, `rewind partition 0 of topic "orders" to offset 20 (the mark at offset 29 is lost), `+
				`partition 1 of topic "orders" to offset 20 (the mark at offset 29 is lost), partition 2 of topic "orders" to where the group began`)
		}
		k.commitOffset(0, 20)
		k.commitOffset(1, 19) // its highest mark
		k.commitOffset(2, 0)
		k.process(11+11+30, k.handler(apply))
		require.ElementsMatch(k, upTo(91), k.effects())
	})
}

// docs/reference/inbox.md advises the reset.
func TestEmptyDatabaseIsBehindUntilTheGroupIsReset(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		k.processNew(5)
		k.exec("DELETE FROM inbox", "DELETE FROM effects")
		k.produce(1)
		err := k.start(k.handler(apply)).outcome(1)
		require.ErrorIs(k, err, inbox.ErrDatabaseBehind)
		require.ErrorContains(k, err, "to where the group began (or reset it to offset 5,")
		require.Empty(k, k.effects())

		k.commitOffset(0, 5)
		k.process(1, k.handler(apply))
		require.Len(k, k.effects(), 1)
	})
}

// The check's first transaction finds the loss, and its second one looks for the offset to rewind to.
func TestLossThatIsMendedDuringTheCheckDoesNotEndRun(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.processNew(5)
		k.exec("CREATE TABLE saved AS SELECT * FROM inbox", "DELETE FROM inbox") //nolint:unqueryvet // it copies whole rows
		var begins atomic.Int32
		mended := make(chan error, 1)
		loop := k.start(inbox.Handler(k.box, func(ctx context.Context) (*sql.Tx, outbox.Tx, error) {
			if begins.Add(1) == 2 {
				_, err := k.plain.ExecContext(ctx, "INSERT INTO inbox SELECT * FROM saved") //nolint:unqueryvet // it copies whole rows
				mended <- err
			}
			return inbox.SQL(k.db)(ctx)
		}, apply))
		require.NoError(k, <-mended)
		k.produce(1)
		require.NoError(k, loop.outcome(1))
		loop.stop()
	})
}

func TestLossInAnIdlePartitionEndsRun(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.processNew(5)
		k.configure(inbox.TrimEvery(5 * time.Millisecond))
		k.produce(5)
		loop := k.start(k.handler(apply))
		require.NoError(k, loop.outcome(5))
		k.loseFrom(5)
		require.ErrorIs(k, loop.outcome(6), inbox.ErrDatabaseBehind)
	})
}

func TestLaggingReadOnlyDatabaseProvesNoLoss(t *testing.T) {
	onLoop(t, postgres, func(k *loopKit) {
		k.processNew(5)
		k.processNew(5)
		k.loseFrom(5)
		k.reopen("default_transaction_read_only=on")
		k.configure(inbox.TrimEvery(5 * time.Millisecond))
		k.produce(1)
		loop := k.start(k.handler(apply))
		k.awaitLine("cannot execute DELETE in a read-only transaction")
		loop.stop()
	})
}

func TestLossOfAllMarksAboveTheFloorIsNoticed(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		k.processNew(5)
		k.expireMarksBelow(5)
		require.Equal(k, 5, k.trim())
		k.processNew(1)
		k.exec("DELETE FROM inbox WHERE created > (SELECT oldest FROM (SELECT min(created) AS oldest FROM inbox) m)")
		k.produce(1)
		require.ErrorContains(k, k.start(k.handler(apply)).outcome(1), "to offset 5 ")
	})
}

// Offset 5 keeps failing while 6 to 9 take effect. Losing those matters only if the group has committed them.
func TestOnlyTheLossOfCommittedRecordsStopsTheNextOwner(t *testing.T) {
	t.Parallel()
	for name, pastGaps := range map[string]bool{"committed": true, "uncommitted": false} {
		t.Run(name, func(t *testing.T) {
			onLoop(t, postgres, func(k *loopKit) {
				opts, committed := []txnloop.Opt{txnloop.Concurrency(8)}, 1
				if pastGaps {
					opts, committed = append(opts, txnloop.CommitPastGaps()), 5
				}
				k.processNew(4, opts...)
				k.produce(6)
				release := make(chan struct{})
				loop := k.start(k.handler(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
					if r.Offset != 4 {
						return failing(txnloop.Retriable(errBad), 5)(ctx, tx, r)
					}
					select { // so that a commit follows the other records
					case <-release:
					case <-ctx.Done():
					}
					return inbox.Reject(errBad)
				}), opts...)
				k.await("the later records", func() bool { return len(k.effects()) == 8 })
				close(release)
				require.NoError(k, loop.outcome(committed))
				loop.stop()
				k.loseFrom(5)
				if pastGaps {
					require.ErrorContains(k, k.start(k.handler(apply), opts...).outcome(1), "to offset 0 ")
				} else {
					k.process(5, k.handler(apply), opts...)
				}
			})
		})
	}
}

func (k *loopKit) recreateTopic() {
	admin := kadm.NewClient(k.raw)
	_, err := admin.DeleteTopic(k.Context(), k.in)
	require.NoError(k, err)
	_, err = admin.CreateTopic(k.Context(), 1, 1, nil, k.in)
	require.NoError(k, err)
	k.connect(k.opts)
}

// Each procedure begins with the group at offset 20 and the floor at 10, and returns how many records it
// has left for the group.
var healthyProcedures = map[string]func(*loopKit) int{
	"rewind to the lowest row": func(k *loopKit) int {
		k.commitOffset(0, int64(k.ints("SELECT min(inbox.offset) FROM inbox")[0]))
		return 10
	},
	"restore and rewind to the highest row": func(k *loopKit) int {
		k.loseFrom(15)
		k.commitOffset(0, int64(k.ints("SELECT max(inbox.offset) FROM inbox")[0]))
		return 6
	},
	"delete the marks, and reset to the same offset": func(k *loopKit) int {
		k.exec("DELETE FROM inbox")
		k.commitOffset(0, 20)
		return 0
	},
	"reprocess": func(k *loopKit) int {
		k.exec("DELETE FROM inbox", "DELETE FROM effects")
		k.commitOffset(0, 0)
		return 20
	},
	"reset forward": func(k *loopKit) int {
		k.exec(insertEffect(k.produce(1)[0]))
		k.commitOffset(0, 21)
		return 0
	},
	"recreate the topic": func(k *loopKit) int {
		k.recreateTopic()
		return 0
	},
	"reject records": func(k *loopKit) int {
		for _, r := range k.produce(3) {
			k.exec(insertEffect(r))
		}
		k.process(3, k.handler(failing(inbox.Reject(errBad), 20, 21, 22)))
		return 0
	},
	"dead-letter a record": func(k *loopKit) int {
		k.exec(insertEffect(k.produce(2)[0]))
		k.process(2, k.handler(failing(errBad, 20)), txnloop.RetryFor(time.Millisecond))
		return 0
	},
	"trim all": func(k *loopKit) int {
		k.expireMarksBelow(20)
		require.Equal(k, 10, k.trim())
		return 0
	},
	"earlier release trims around a renewed mark": func(k *loopKit) int {
		k.ageMarksBelow(20, -time.Hour)
		k.exec("DELETE FROM inbox WHERE inbox.offset <> 12")
		return 0
	},
	"member that copies the metadata advances": func(k *loopKit) int {
		k.call(apply, k.produce(3)...)
		admin := kadm.NewClient(k.raw)
		stored, err := admin.FetchOffsets(k.Context(), k.group)
		require.NoError(k, err)
		m, err := offsetmeta.Decode(stored[k.in][0].Metadata)
		require.NoError(k, err)
		require.Len(k, m.Sections, 1)
		m.Offset = 23
		require.NoError(k, admin.CommitAllOffsets(k.Context(), k.group, kadm.Offsets{k.in: {0: {Topic: k.in, At: 23, LeaderEpoch: -1, Metadata: m.Encode()}}}))
		k.exec("DELETE FROM inbox WHERE inbox.offset < 22")
		return 0
	},
}

func TestChecksDoNotStopAHealthyService(t *testing.T) {
	t.Parallel()
	for name, procedure := range healthyProcedures {
		t.Run(name, func(t *testing.T) {
			onLoop(t, dbtest.Kinds(), func(k *loopKit) {
				k.processNew(20)
				k.expireMarksBelow(10)
				require.Equal(k, 10, k.trim())
				left := procedure(k)
				k.produce(5)
				k.process(left+5, k.handler(apply))
				k.processNew(5, txnloop.Concurrency(4))
				require.ElementsMatch(k, upTo(k.produced), k.effects())
			})
		})
	}
}

func TestInboxesOfTwoDatabasesShareAPartition(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		handlers := []txnloop.Handler{k.handler(apply), newKit(k.T, dbtest.New(k.T, dbtest.SQLite)).handler(apply)}
		for range 2 {
			k.produce(6)
			k.process(6, func(ctx context.Context, tx *txnloop.Tx, all []*kgo.Record) error {
				return handlers[all[0].Offset%2](ctx, tx, all)
			}, txnloop.MaxRecords(1))
		}
	})
}

func TestLastMarkIsLeftOutIfBrokersRejectItsSize(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		tooLarge := k.cluster.Inject(txntest.Fault{Key: int16(kmsg.TxnOffsetCommit), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.OffsetMetadataTooLarge.Code})
		k.processNew(5)
		require.Equal(k, 1, tooLarge.Hits())
		stored, err := kadm.NewClient(k.raw).FetchOffsets(k.Context(), k.group)
		require.NoError(k, err)
		require.Empty(k, stored[k.in][0].Metadata)
	})
}

func TestChecksCostAHealthyLoopNoStatementOnPostgres(t *testing.T) {
	onLoop(t, postgres, func(k *loopKit) {
		k.configure(inbox.TrimEvery(0))
		loop := k.start(k.handler(ignore))
		loop.awaitStart()
		require.NoError(k, loop.feed(1))
		all := k.faults.Inject(sqlfault.Fault{Match: "inbox", Times: sqlfault.Forever})
		for range 5 {
			require.NoError(k, loop.feed(1))
		}
		require.Equal(k, 5, all.Hits())
	})
}

// A predicate lock outlives its transaction for as long as an overlapping one is open.
func TestChecksAndTrimmingTakeNoPredicateLocks(t *testing.T) {
	onLoop(t, postgres, func(k *loopKit) {
		k.reopen("default_transaction_isolation=serializable")
		open, err := k.db.BeginTx(k.Context(), nil)
		require.NoError(k, err)
		defer func() { _ = open.Rollback() }()
		require.NoError(k, apply(k.Context(), open, records(0)[0]))
		for range 2 {
			k.processNew(50, txnloop.Concurrency(4), txnloop.CommitPastGaps())
			k.expireMarksBelow(k.produced)
			require.Equal(k, 50, k.trim())
		}
		require.Empty(k, k.failed("40001"))
		require.Equal(k, []int{0}, k.ints(`SELECT count(*) FROM pg_locks l JOIN pg_database d ON d.oid = l.database
			WHERE datname = current_database() AND mode = 'SIReadLock' AND relation IN ('inbox'::regclass, 'inbox_pkey'::regclass)`))
	})
}
