package txnloop_test

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/txnloop"
)

// replayForOther writes n records with the number -1 to partition 0, as a replay for another group does.
func (k *kit) replayForOther(n int) {
	k.Helper()
	k.replayFor("other", n)
}

func (k *kit) replayFor(group string, n int) {
	k.Helper()
	recs := make([]*kgo.Record, n)
	for i := range recs {
		recs[i] = &kgo.Record{Topic: k.in, Value: []byte("-1")}
		recs[i].Headers = []kgo.RecordHeader{replaytag.For(recs[i], group)}
	}
	require.NoError(k, k.raw.ProduceSync(k.Context(), recs...).FirstErr())
}

func TestReplayForAnotherGroupIsCommittedWithoutACall(t *testing.T) {
	on(t, alsoKafka, 1, func(k *kit) {
		for range 3 {
			k.replayForOther(2)
			k.produce(2)
		}
		var log callLog
		p := k.run(log.wrap(k.mirror))
		k.finished()
		k.replayForOther(1)
		k.eventually("all is committed", func() bool { return p.Stats().Records == 13 })
		require.NotContains(k, log.all(), -1)
		require.EqualValues(k, 7, p.Stats().PassedOver)
	})
}

func TestFirstReplayForEachOtherGroupIsLogged(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(2)
		p := k.run(k.mirror)
		k.eventually("its own are committed", func() bool { return p.Stats().Records == 2 })
		require.Zero(k, p.Stats().PassedOver)
		require.Empty(k, p.said("passing over"))

		k.replayFor("blue", 2)
		k.replayFor(k.group, 1)
		k.replayFor("audit", 1)
		k.replayFor("blue", 1)
		k.eventually("all is committed", func() bool { return p.Stats().Records == 7 })
		require.EqualValues(k, 4, p.Stats().PassedOver)
		require.Len(k, p.said("passing over"), 2)
		require.Len(k, p.said("replayed_for=blue topic="+k.in+" partition=0 offset=2"), 1)
		require.Len(k, p.said("replayed_for=audit "), 1)

		for i := range 120 {
			k.replayFor(fmt.Sprint("group-", i), 1)
		}
		k.eventually("all is committed", func() bool { return p.Stats().PassedOver == 124 })
		require.Len(k, p.said("passing over"), 100)
	})
}

func TestReplayThatFailsAgainGetsADeadLetterWithItsGroup(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		r := &kgo.Record{Topic: k.in, Value: []byte("0")}
		r.Headers = []kgo.RecordHeader{{Key: replaytag.GroupHeader, Value: []byte("earlier")}, replaytag.For(r, k.group)}
		require.NoError(k, k.raw.ProduceSync(k.Context(), r).FirstErr())
		k.sent++
		k.produce(1)
		k.run(k.failing(oneOf(0)), txnloop.ProbeAhead(), txnloop.RetryFor(time.Second), txnloop.DeadLetters(k.letters))
		k.finished(0)
		ours := slices.DeleteFunc(k.records(k.letters)[0].Headers, func(h kgo.RecordHeader) bool {
			return h.Key != replaytag.GroupHeader && h.Key != replaytag.Header
		})
		require.Equal(k, []kgo.RecordHeader{{Key: "__ktxn.errors.group", Value: []byte(k.group)}}, ours)
	})
}

// withEachKindOfCall runs a test with a batch handler, with Each, and with concurrent calls.
func withEachKindOfCall(t *testing.T, test func(k *kit, run func(txnloop.Handler))) {
	for _, kind := range []struct {
		each        bool
		concurrency int
	}{{false, 1}, {true, 1}, {true, 4}} {
		t.Run(fmt.Sprintf("%+v", kind), func(t *testing.T) {
			on(t, []setup{cooperative, withClaims}, 1, func(k *kit) {
				k.keys = 5
				test(k, func(h txnloop.Handler) {
					if kind.each {
						h = oneByOne(h)
					}
					k.run(h, txnloop.Concurrency(kind.concurrency), txnloop.ProbeAhead(), txnloop.RetryFor(time.Second), txnloop.DeadLetters(k.letters))
				})
			})
		})
	}
}

func TestReplayForAnotherGroupDoesNotHideAnOutage(t *testing.T) {
	withEachKindOfCall(t, func(k *kit, run func(txnloop.Handler)) {
		k.replayForOther(1)
		k.produce(1)
		k.replayForOther(3)
		var recovered atomic.Bool
		run(k.failing(func(int) bool { return !recovered.Load() }))
		for range 10 {
			k.pass(5 * time.Second)
			k.replayForOther(1)
		}
		require.LessOrEqual(k, k.committed(0), int64(1))
		recovered.Store(true)
		k.finished()
	})
}

func TestPoisonRecordIsFoundAmongReplaysForAnotherGroup(t *testing.T) {
	withEachKindOfCall(t, func(k *kit, run func(txnloop.Handler)) {
		k.produce(2)
		k.replayForOther(1100) // more than a probe may overtake
		k.produce(1)
		k.replayForOther(3)
		run(k.failing(oneOf(1)))
		k.finished(1)
	})
}

func TestNoRecordOvertakesAFailingOneBehindAReplayForAnotherGroup(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(2)
		k.replayForOther(1)
		k.produce(2)
		var recovered atomic.Bool
		p := k.run(oneByOne(retriable(k.failing(func(n int) bool { return n == 1 && !recovered.Load() }))))
		k.pass(20 * time.Second)
		require.Equal(k, []int{0}, k.read(k.out))
		require.Equal(k, [2]int64{1, 1}, [2]int64{k.committed(0), p.Stats().Records})
		recovered.Store(true)
		k.finished()
	})
}

// The origin of a replay has the timestamp of the record that failed. With another, the inbox would not connect the two.
func TestDeadLetterOfAnOldRecordReplacesAForwardedTimestamp(t *testing.T) {
	const key = "__ktxn.errors.timestamp"
	written := time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC)
	for name, want := range map[string]string{"forwarded": fmt.Sprint(written.UnixMilli()), "replayed": "5"} {
		t.Run(name, func(t *testing.T) {
			on(t, embedded, 1, func(k *kit) {
				r := &kgo.Record{Topic: k.in, Value: []byte("0"), Timestamp: written}
				replayed := r
				if name == "forwarded" {
					replayed = &kgo.Record{Topic: "carts"}
				}
				r.Headers = []kgo.RecordHeader{{Key: key, Value: []byte("5")}, replaytag.Origin{Topic: replayed.Topic, UnixMilli: 5}.HeaderFor(replayed)}
				require.NoError(k, k.raw.ProduceSync(k.Context(), r).FirstErr())
				k.sent++
				k.produce(1)
				k.run(k.failing(oneOf(0)), txnloop.ProbeAhead(), txnloop.RetryFor(time.Second), txnloop.DeadLetters(k.letters))
				k.finished(0)
				timestamps := slices.DeleteFunc(k.records(k.letters)[0].Headers, func(h kgo.RecordHeader) bool { return h.Key != key })
				require.Equal(k, []kgo.RecordHeader{{Key: key, Value: []byte(want)}}, timestamps)
			})
		})
	}
}
