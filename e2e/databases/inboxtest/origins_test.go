package inboxtest_test

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
)

// copyOf returns what a replay of r's dead letter produces.
func copyOf(r *kgo.Record, topic string) *kgo.Record {
	c := &kgo.Record{Topic: topic, Partition: r.Partition, Key: r.Key, Value: r.Value}
	origin := replaytag.Origin{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, UnixMilli: r.Timestamp.UnixMilli()}
	c.Headers = append(c.Headers, origin.HeaderFor(c))
	return c
}

// copiesOf returns copies at the offsets from first on.
func copiesOf(first int64, originals ...*kgo.Record) (copies []*kgo.Record) {
	for i, r := range originals {
		c := copyOf(r, r.Topic)
		c.Offset, c.Timestamp = first+int64(i), time.UnixMilli(2)
		copies = append(copies, c)
	}
	return copies
}

func (k *loopKit) replay(r *kgo.Record) {
	k.Helper()
	require.NoError(k, k.raw.ProduceSync(k.Context(), copyOf(r, k.in)).FirstErr())
}

func TestOneOfAnOriginalAndItsCopiesTakesEffect(t *testing.T) {
	t.Parallel()
	originals := records(upTo(8)...)
	first, second := copiesOf(100, originals...), copiesOf(200, originals[2:5]...)
	for name, calls := range map[string][][]*kgo.Record{
		"originals first": {originals, first, second},
		"copies first":    {second, first, originals},
		"in one call":     {slices.Concat(originals[:4], first, second, originals[4:]), originals, first},
	} {
		t.Run(name, func(t *testing.T) {
			onEach(t, func(k *kit) {
				h := k.warm(apply)
				for _, input := range calls {
					k.callWith(h, input...)
				}
				require.ElementsMatch(k, upTo(8), k.effects())
				require.Equal(k, []int{8 + 8 + 3}, k.ints("SELECT count(DISTINCT inbox.offset) FROM inbox"))
			})
		})
	}
}

func TestCopyIsSkippedButItsRequeuedRecordTakesEffect(t *testing.T) {
	onGroups(t, sqlite, 1, func(k *loopKit) {
		originals := k.produce(2)
		send := func(original *kgo.Record, producerID int64) {
			c := copyOf(original, k.in)
			c.Headers = append(c.Headers, replaytag.ProducerHeaderFor(c, producerID))
			require.NoError(k, k.raw.ProduceSync(k.Context(), c).FirstErr())
		}
		writer := originals[0].ProducerID
		send(originals[0], writer)
		send(originals[1], writer+1)
		k.process(4, k.handler(apply))
		require.ElementsMatch(k, []int{0, 1, 1}, k.effects())
	})
}

func TestOtherRecordAtTheOriginalsOffsetSkipsNoCopy(t *testing.T) {
	onEach(t, func(k *kit) {
		deleted := records(7)[0]
		deleted.Timestamp = time.UnixMilli(0)
		k.call(apply, records(7)...)
		k.call(apply, copiesOf(8, deleted)...)
		require.Equal(k, []int{7, 7}, k.effects())
	})
}

func TestOriginalThatDoesNotPrecedeItsCopyGetsNoMark(t *testing.T) {
	onEach(t, func(k *kit) {
		k.call(apply, copiesOf(0, records(7)...)...)
		require.Equal(k, []int{0}, k.ints("SELECT inbox.offset FROM inbox"))
	})
}

func TestOriginWithAnInvalidTopicIsIgnored(t *testing.T) {
	onEach(t, func(k *kit) {
		forged := records(7)[0]
		forged.Topic = "a,b"
		k.call(apply, copyOf(forged, "orders"))
		require.Equal(k, 1, k.marks())
	})
}

func TestUnfinishedCopyLeavesItsOriginalUnmarked(t *testing.T) {
	onEach(t, func(k *kit) {
		h := k.warm(func(ctx context.Context, tx *sql.Tx, r *kgo.Record) error {
			if number(r) == 0 {
				<-time.After(1100 * time.Millisecond) // the transaction's time is up
			}
			return apply(ctx, tx, r)
		})
		_, err := txnlooptest.Call(k.Context(), h, copiesOf(100, records(0, 1, 2)...)...)
		require.NoError(k, err)
		k.callWith(h, copiesOf(100, records(0, 1, 2)...)...)
		require.Equal(k, upTo(3), k.effects())
	})
}

func TestOriginalBelowTheFloorGetsNoMark(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		originals := k.produce(20)
		k.process(20, k.handler(failing(inbox.Reject(errBad), 3, 15)))
		k.expireMarksBelow(12)
		require.Equal(k, 11, k.trim())
		k.replay(originals[3])
		k.replay(originals[15])
		k.process(2, k.handler(apply))
		require.ElementsMatch(k, upTo(20), k.effects())
		require.Equal(k, []int{15}, k.ints("SELECT DISTINCT inbox.offset FROM inbox WHERE inbox.offset IN (3, 15)"))
	})
}

func TestReplaysInTheirOwnTopicSendNoMetadataRequest(t *testing.T) {
	onLoopInBubble(t, func(k *loopKit) {
		const n = 20
		originals := k.produce(n)
		loop := k.start(k.handler(apply))
		loop.awaitRecords(n)
		before := k.cluster.Requests(int16(kmsg.Metadata))
		for i, r := range originals {
			k.replay(r)
			loop.awaitRecords(n + i + 1)
		}
		require.Less(k, k.cluster.Requests(int16(kmsg.Metadata))-before, n/2) // the clients also refresh their metadata
		loop.stop()
		require.Equal(k, upTo(n), k.effects())
	})
}

func TestOriginalInAnotherTopicGetsAMarkOnlyIfTheGroupReadsThat(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		at := func(topic string, partition int32, n int) *kgo.Record {
			r := records(n)[0]
			r.Topic, r.Partition = topic, partition
			return r
		}
		k.call(ignore, at("bills", 0, 0))
		for _, original := range []*kgo.Record{at("bills", 0, 1), at(k.letters, 0, 2), at("deleted", 0, 3)} {
			k.replay(original)
		}
		k.process(3, k.handler(apply))
		require.Equal(k, []int{1, 2, 3}, k.effects())
		require.ElementsMatch(k, []int{0, 1}, k.ints("SELECT DISTINCT inbox.offset FROM inbox WHERE topic <> 'orders'"))
	})
}

// After the rejection of one record, the steps follow in every order. The function no longer rejects it.
func TestReplayRestoreAndRewindInEveryOrder(t *testing.T) {
	t.Parallel()
	for _, concurrency := range []int{1, 4} {
		for _, steps := range [][]string{
			{"replay", "restore", "rewind"}, {"replay", "rewind", "restore"}, {"restore", "replay", "rewind"},
			{"restore", "rewind", "replay"}, {"rewind", "replay", "restore"}, {"rewind", "restore", "replay"},
		} {
			t.Run(fmt.Sprint(concurrency, steps), func(t *testing.T) {
				onLoopInBubble(t, func(k *loopKit) {
					const rejected, backedUp = 3, 6
					originals, end := k.produce(10), 10
					run := func(from int, handle handleFunc) {
						k.commitOffset(0, int64(from))
						loop := k.start(k.handler(handle), txnloop.Concurrency(concurrency))
						loop.awaitRecords(end - from)
						loop.stop()
					}
					run(0, failing(inbox.Reject(errBad), rejected))
					for _, step := range steps {
						switch step {
						case "replay":
							k.replay(originals[rejected])
							end++
							run(end-1, apply)
						case "restore":
							k.exec(fmt.Sprintf("DELETE FROM effects WHERE n >= %d OR n = %d", backedUp, rejected),
								fmt.Sprintf("DELETE FROM inbox WHERE inbox.offset >= %d OR inbox.offset = %d", backedUp, rejected))
							run(0, apply)
						case "rewind":
							run(0, apply)
						}
						require.ElementsMatch(k, upTo(10), k.effects(), "after the %s", step)
					}
				})
			})
		}
	}
}

// docs/reference/inbox.md advises rejecting the original again.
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
