package state_test

import (
	"context"
	"regexp"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// requireMismatch returns the error's text. A loop that fails must leave the evidence as it is, so it runs two.
func (k *kit) requireMismatch(want string) string {
	k.Helper()
	var text string
	for range 2 {
		err := k.start(newTable()).failure()
		require.ErrorIs(k, err, state.ErrMismatch)
		require.ErrorContains(k, err, want)
		text = err.Error()
	}
	return text
}

var namedOffset = regexp.MustCompile(`reset this partition's offset to (\d+)`)

func (k *kit) resetAsAdvised(text string) {
	k.Helper()
	match := namedOffset.FindStringSubmatch(text)
	require.NotNil(k, match, text)
	offset, err := strconv.ParseInt(match[1], 10, 64)
	require.NoError(k, err)
	k.resetOffset(0, offset)
}

func (k *kit) lastOutput() string {
	k.Helper()
	all := k.outputs()
	return all[len(all)-1]
}

func ignore(context.Context, *txnloop.Tx, []*kgo.Record) error { return nil }

func TestMovedOffsetsStopTheLoopUntilTheyAreResetAsAdvised(t *testing.T) {
	for name, mistake := range map[string]func(*kit){
		"backward": func(k *kit) { k.resetOffset(0, 1) },
		"forward":  func(k *kit) { k.resetOffset(0, 4) },
		"expired": func(k *kit) {
			_, err := k.admin().DeleteGroup(k.Ctx(), group)
			require.NoError(k, err)
		},
		"without the table": func(k *kit) { k.startLoop(k.source(), ignore).commits(2).stop() },
	} {
		t.Run(name, func(t *testing.T) {
			withTable(t, func(k *kit) {
				k.process(newTable(), "a", "a", "a")
				k.write(0, "a", "a")
				mistake(k)
				k.resetAsAdvised(k.requireMismatch("the group is at offset"))
				k.start(newTable()).commits(2).stop()
				require.Equal(k, []string{"a=1", "a=2", "a=3", "a=4", "a=5"}, k.outputs())
			})
		})
	}
}

func TestADamagedChangelogStopsTheLoopUntilItIsRebuilt(t *testing.T) {
	for name, mistake := range map[string]func(*kit){
		"emptied":       func(k *kit) { k.deleteRecords(changelog, -1) },
		"first deleted": func(k *kit) { k.deleteRecords(changelog, 1) },
		"recreated":     func(k *kit) { k.recreate(changelog, "cleanup.policy=compact") },
		"overwritten":   func(k *kit) { k.on(changelog).write(0, "a=7") },
		"swapped":       func(k *kit) { k.on(changelog).write(0, "a=1", "b=2") },
		"first deleted, and offsets reset": func(k *kit) {
			k.deleteRecords(changelog, 1)
			k.resetOffset(0, 3)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTable(t, func(k *kit) {
				k.process(newTable(), "a", "a", "b")
				mistake(k)
				text := k.requireMismatch("its values differ")
				require.Contains(k, text, "to rebuild the table")
				k.recreate(changelog, "cleanup.policy=compact")
				k.resetOffset(0, 0)
				k.write(0, "a")
				k.start(newTable()).commits(4).stop()
				require.Equal(k, "a=3", k.lastOutput())
			})
		})
	}
}

func TestGrowingBothTopicsIsAMismatch(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(newTable(), "a")
		k.grow(k.Topic)
		k.grow(changelog)
		k.requireMismatch("3 partitions instead of 2")
	})
}

func TestAMemberWithoutTheTableThatOnlyClosesAGapIsNoticed(t *testing.T) {
	withTable(t, func(k *kit) {
		k.write(0, "a=wait", "b=wait", "c")
		counts, gaps := newTable(), []txnloop.Opt{txnloop.Concurrency(4), txnloop.CommitPastGaps()}
		postponing := func(keys string, handle recordFunc) txnloop.Handler {
			return txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				if regexp.MustCompile(keys).Match(r.Key) {
					return txnloop.Postpone(time.Hour)
				}
				return handle(ctx, tx, r)
			})
		}
		k.startLoop(k.source(), postponing("a|b", count(counts)), append(gaps, counts.Opt())...).commits(1).stop()
		k.startLoop(k.source(), postponing("a|b", count(counts)), append(gaps, counts.Opt())...).restores(2).stop()
		k.startLoop(k.source(), postponing("a", func(context.Context, *txnloop.Tx, *kgo.Record) error { return nil }), gaps...).commits(1).stop()
		require.Contains(k, k.requireMismatch("committed past gaps"), "to rebuild the table")
		k.resetOffset(0, 0)
		k.requireMismatch("committed past gaps")
	})
}

// docs/reference/state.md offers AcceptOffsets for this case.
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

// docs/runbooks.md advises the rebuild.
func TestTableThatCommittedPastGapsIsExactAfterARebuild(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := newTally(e)
		s.click(0, "waits", "b")
		counts := s.table()
		handle := func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if string(r.Key) == "waits" {
				return txnloop.Postpone(time.Hour)
			}
			return counts.Set(tx, r, 1)
		}
		loop, err := txnloop.New(s.Client, txnloop.ConsumerGroup(s.group, []string{s.input}), txnloop.Each(handle),
			counts.Opt(), txnloop.Concurrency(2), txnloop.CommitPastGaps())
		require.NoError(t, err)
		require.NoError(t, loop.Run(s.Within(10*time.Second)))
		s.resetOffset(0) // the same offset, but without the list of finished records
		require.ErrorContains(t, s.run(), "committed past gaps have changed")
		s.rebuild()
		require.Equal(t, map[string]int{"waits": 1, "b": 1}, s.counts())
	}, txntest.SeedTopics(1, "clicks"))
}

// docs/state.md advises stopping them first.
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

// docs/state.md advises a changelog for each group.
func TestEachGroupNeedsAChangelogOfItsOwn(t *testing.T) {
	withCountedOrders(t, func(t *testing.T, e *bubble.Env) {
		shared := state.NewTable("order-totals", state.JSON[Total]())
		loop, err := txnloop.New(e.Client, txnloop.ConsumerGroup("audit", []string{"orders"}), addOrder(shared), shared.Opt())
		require.NoError(t, err)
		require.ErrorIs(t, loop.Run(e.Within(time.Minute)), state.ErrMismatch)

		countOrders(e, "audit", "orders", state.NewTable("audit-totals", state.JSON[Total]()))
		requireEachTotal(e, "audit-totals", 100)
		requireEachTotal(e, "order-totals", 100)
	})
}

func TestHarmlessChangesAreNoMismatch(t *testing.T) {
	for name, change := range map[string]func(*kit){
		"reset to the same offset":   func(k *kit) { k.resetOffset(0, 3) },
		"idle without the table":     func(k *kit) { w := k.startLoop(k.source(), ignore); bubble.Pass(time.Minute); w.stop() },
		"overwritten values deleted": func(k *kit) { k.deleteRecords(changelog, 1) },
		"last tombstone removed": func(k *kit) {
			k.configure(changelog, "delete.retention.ms", "1000")
			k.process(newTable(), "b=delete")
			k.on(changelog).begin("", 0, "active=segment")(kgo.TryAbort)
			bubble.Pass(time.Minute)
			require.Equal(k, []string{"0:a=2"}, k.logged())
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCompactedTable(t, func(k *kit) {
				k.process(newTable(), "a")
				k.process(newTable(), "b", "a")
				change(k)
				k.process(newTable(), "a")
				require.Equal(k, "a=3", k.lastOutput())
			})
		})
	}
}

func TestAcceptOffsetsAdoptsATableOnce(t *testing.T) {
	withTable(t, func(k *kit) {
		k.on(changelog).write(0, "a=41")
		k.requireMismatch("no loop has left a checkpoint")
		w := k.start(newTable(state.AcceptOffsets())).restores(2)
		bubble.Pass(time.Second)
		w.stop()
		require.Contains(k, warningsIn(&k.log), "restoring partition 0")
		k.start(newTable()).restores(2).stop()

		k.write(0, "a")
		k.startLoop(k.source(), ignore).commits(1).stop()
		k.resetAsAdvised(k.requireMismatch("offset to 0, and start once with state.AcceptOffsets"))
		k.start(newTable(state.AcceptOffsets())).commits(1).stop()
		require.Equal(k, []string{"a=42"}, k.outputs())
	})
}

// The last commit changes no value, so the offset that fits the changelog is before the one where the group was.
// docs/runbooks.md advises the reset.
func TestRunbookResetToTheFormerOffsetRepeatsNothingAndAcceptOffsetsHidesTheNextMistake(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := newTally(e)
		s.click(0, "a", "a", "not counted", "not counted")
		run := func(opts ...state.Opt) error {
			counts := s.table(opts...)
			handle := func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Key}, nil)
				if string(r.Key) != "a" {
					return nil
				}
				n, _, err := counts.Get(tx, r)
				if err != nil {
					return err
				}
				return counts.Set(tx, r, n+1)
			}
			loop, err := txnloop.New(s.Client, txnloop.ConsumerGroup(s.group, []string{s.input}), txnloop.Each(handle), counts.Opt())
			require.NoError(t, err)
			return loop.Run(s.Within(10 * time.Second))
		}
		require.NoError(t, run())
		s.click(0, "not counted")
		require.NoError(t, run())

		s.resetOffset(0)
		require.ErrorIs(t, run(), state.ErrMismatch)
		s.resetOffset(5)
		require.NoError(t, run(state.AcceptOffsets()))
		require.NoError(t, run())
		require.Len(t, s.recordsOf("bills"), 5)
		require.Equal(t, map[string]int{"a": 2}, s.counts())

		s.resetOffset(0)
		require.NoError(t, run(state.AcceptOffsets()))
		require.Equal(t, map[string]int{"a": 4}, s.counts())
	}, txntest.SeedTopics(1, "clicks"))
}

// The leader denies that it has the group's offset, so kgo would start again at the beginning.
func TestAnInputThatGoesBackIsNotCountedAgain(t *testing.T) {
	withTable(t, func(k *kit) {
		k.process(newTable(), "a", "a")
		k.write(0, "a")
		input := k.topicID(k.Topic)
		var denied atomic.Bool
		k.Net.Inject(faultnet.Fault{Key: int16(kmsg.Fetch), Node: faultnet.Any, Times: -1, Action: faultnet.Rewrite, Edit: func(_ kmsg.Request, resp kmsg.Response) {
			for _, topic := range resp.(*kmsg.FetchResponse).Topics {
				for i, p := range topic.Partitions {
					if topic.TopicID == input && len(p.RecordBatches) > 0 && !denied.Swap(true) {
						topic.Partitions[i].ErrorCode, topic.Partitions[i].RecordBatches = kerr.OffsetOutOfRange.Code, nil
					}
				}
			}
		}})
		err := k.start(newTable()).failure()
		require.ErrorIs(k, err, state.ErrMismatch)
		require.ErrorContains(k, err, "could apply records twice")
		require.ErrorContains(k, err, "the input does not have offset 2")
		require.Equal(k, []string{"a=1", "a=2"}, k.outputs())

		k.resetOffset(0, 2) // as docs/runbooks.md advises
		k.start(newTable(state.AcceptOffsets())).commits(1).stop()
		require.Equal(k, []string{"a=1", "a=2", "a=3"}, k.outputs())
	})
}
