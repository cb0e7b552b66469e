package state_test

import (
	"context"
	"crypto/rand"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// These tests follow the advice of docs/state.md and docs/reference/state.md, beside the case that it protects against.

func TestATableCanBeAddedOnceAllOldProcessesHaveStopped(t *testing.T) {
	withTable(t, func(k *kit) {
		k.write(0, "a", "a")
		k.startLoop(k.source(), ignore).commits(2).stop()
		k.process(newTable(), "a")
		k.process(newTable(), "a")
		require.Equal(k, []string{"a=1", "a=2"}, k.outputs(), "the table starts empty, at the group's offset")

		k.write(0, "a")
		k.startLoop(k.source(), ignore).commits(1).stop() // an old process gets the partition
		require.ErrorIs(k, k.start(newTable()).failure(), state.ErrMismatch)
	})
}

func TestChangingTheExpiryInTheAdvisedOrderKeepsTheValues(t *testing.T) {
	for name, c := range map[string]struct {
		before, after time.Duration // 0 for no expiry
		// Exactly one of these changes the topic: before the deploy, or after it.
		first, afterward func(*kit)
	}{
		"add":      {before: 0, after: day, afterward: func(k *kit) { k.setRetention(2*day + day) }},
		"shorten":  {before: 7 * day, after: day, afterward: func(k *kit) { k.setRetention(2*day + day) }},
		"lengthen": {before: day, after: 7 * day, first: func(k *kit) { k.setRetention(2*7*day + day) }},
		"remove":   {before: day, after: 0, first: func(k *kit) { k.configure(changelog, "cleanup.policy", "compact") }},
	} {
		t.Run(name, func(t *testing.T) {
			withTable(t, func(k *kit) {
				old, next := newTable(expiryOf(c.before)...), newTable(expiryOf(c.after)...)
				k.process(old, "a")
				if c.first != nil {
					require.ErrorContains(k, k.start(next).failure(), "values may already be lost", "the wrong order")
					c.first(k)
				}
				k.process(old, "a")
				k.process(next, "a")
				if c.afterward != nil {
					c.afterward(k)
					require.ErrorContains(k, k.start(old).failure(), "values may already be lost", "the wrong order")
				}
				k.process(next, "a")
				require.Equal(k, []string{"a=1", "a=2", "a=3", "a=4"}, k.outputs())
			}, expiryOf(c.before)...)
		})
	}
}

func TestAcceptOffsetsContinuesIfTheExpiryWasRemovedInALongDowntime(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(expiring(time.Minute), "a", "b")
		pass(3 * time.Minute)
		k.deleteAllValues() // as retention would
		k.configure(changelog, "cleanup.policy", "compact")
		require.ErrorIs(k, k.start(newTable()).failure(), state.ErrMismatch)
		k.process(newTable(state.AcceptOffsets()), "a")
		k.process(newTable(), "a")
		require.Equal(k, []string{"a=1", "b=1", "a=1", "a=2"}, k.outputs())
	}, state.ExpireAfter(time.Minute))
}

func TestAcceptOffsetsContinuesIfAResetHasErasedGaps(t *testing.T) {
	withTable(t, func(k *kit) {
		k.write(0, "slow", "b")
		counts := newTable()
		k.startLoop(k.source(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if string(r.Key) == "slow" {
				return txnloop.Postpone(time.Hour)
			}
			return count(counts)(ctx, tx, r)
		}), counts.Opt(), txnloop.Concurrency(4), txnloop.CommitPastGaps()).commits(1).stop()
		k.resetOffset(0, 0)
		k.requireMismatch("to rebuild the table")
		k.start(newTable(state.AcceptOffsets())).commits(2).stop()
		require.Equal(k, []string{"b=1", "slow=1", "b=2"}, k.outputs(), "the record past the gap counts twice")
	})
}

func TestALargeValueNeedsBothLimitsRaised(t *testing.T) {
	large := make([]byte, 1100<<10)
	_, _ = rand.Read(large) // never fails
	for name, c := range map[string]struct{ topic, producer bool }{
		"only the topic's": {topic: true}, "only the producer's": {producer: true}, "both": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			withTable(t, func(k *kit) {
				raw := state.NewTable(changelog, state.Bytes())
				opts := []txnloop.Opt{raw.Opt()}
				if c.topic {
					k.configure(changelog, "max.message.bytes", "2000000")
				}
				if c.producer {
					opts = append(opts, txnloop.ProducerOpts(kgo.ProducerBatchMaxBytes(2_000_000)))
				}
				k.write(0, "a")
				w := k.startLoop(k.source(), txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
					return raw.Set(tx, r, large)
				}), opts...)
				w.await("the first attempt", func() bool { return w.Stats().Records+w.Stats().Retries > 0 })
				w.stop()
				require.Equal(k, c.topic && c.producer, len(k.read(changelog)) == 1)
			})
		})
	}
}

func TestSettingOrDeletingAKeyReplacesAValueThatDoesNotDecode(t *testing.T) {
	withTable(t, func(k *kit) {
		raw, counts := state.NewTable(changelog, state.Bytes()), newTable()
		k.write(0, "set=text", "deleted=text")
		k.startLoop(k.source(), txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			return raw.Set(tx, r, r.Value)
		}), raw.Opt()).commits(2).stop()

		var undecodable []string
		k.write(0, "set", "deleted")
		k.startLoop(k.source(), txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if _, _, err := counts.Get(tx, r); err != nil {
				undecodable = append(undecodable, string(r.Key))
			}
			if string(r.Key) == "set" {
				return counts.Set(tx, r, 7)
			}
			return counts.Delete(tx, r)
		}), counts.Opt()).commits(2).stop()
		require.Equal(k, []string{"set", "deleted"}, undecodable)
		k.process(counts, "set", "deleted")
		require.Equal(k, []string{"set=8", "deleted=1"}, k.outputs())
	})
}

func TestAKeyInTwoPartitionsNeedsATombstoneInBoth(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "once=old", "both=old")
		pass(time.Second)
		k.write(1, "once=new", "both=new", "once", "both")
		k.write(0, "both")
		k.requireContents(k.loadedView())

		for partition := range int32(2) {
			k.begin("", partition, "active=segment")(kgo.TryAbort) // Kafka never compacts the last segment
		}
		pass(time.Minute)
		k.requireContents(k.loadedView(), "once=old")
	}, "cleanup.policy=compact", "delete.retention.ms=10000")
}

func TestASlowViewLoadsWithoutAWarningOnceTombstonesAreKeptLonger(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.write(0, "a=1")
		k.configure(k.Topic, "delete.retention.ms", "600000")
		slow := k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Action: faultnet.Delay, Delay: 9 * time.Second, Times: faultnet.Forever})
		k.requireContents(k.loadedView(), "a=1")
		require.Positive(k, slow.Hits())
		require.NotContains(k, warningsIn(&k.log), "raise that setting")
	}, "cleanup.policy=compact", "delete.retention.ms=4000")
}
