package txnsession_test

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/faulttable"
	"github.com/ktxn/ktxn/txnsession"
)

// Two groups' offsets are cut short: Commit waits for both.
func TestEachSendOffsetsThatWasCutShortBlocksCommit(t *testing.T) {
	for _, txnVersion := range []int16{2, 0} {
		newCell(t, fakeBench(txnVersion), &scenario{key: kmsg.TxnOffsetCommit}, fault{}).do(func(t *testing.T, c *cell) {
			ctx := tableContext(t)
			open(c, ctx)
			groups := []string{c.group, c.group + "-2"}
			send := func(ctx context.Context, group string) error {
				return c.s.SendOffsets(ctx, c.someOffsets(), txnsession.Unfenced(group))
			}
			for _, group := range groups {
				held := c.net.Inject(faultnet.Fault{Key: int16(kmsg.TxnOffsetCommit), Node: faultnet.Any, Action: faultnet.Delay})
				cut, cancel := context.WithCancel(ctx)
				go func() {
					_ = held.WaitApplied(cut)
					cancel()
				}()
				require.ErrorIs(t, send(cut, group), context.Canceled)
				require.Equal(t, 1, held.Hits())
				held.Remove()
			}
			c.rejects(c.s, "Commit", "Prepare")
			require.NoError(t, send(ctx, groups[1]))
			c.rejects(c.s, "Commit", "Prepare")
			require.NoError(t, c.s.SendOffsets(ctx, map[string]map[int32]kgo.EpochOffset{c.topic: {0: {Epoch: -1, Offset: 99}}},
				txnsession.Unfenced("a third")))
			c.rejects(c.s, "Commit", "Prepare")
			require.NoError(t, send(ctx, groups[0]))
			require.NoError(t, c.s.Commit(ctx))
			for _, group := range groups {
				require.EqualValues(t, firstOffset, c.b.committedOffset(t, group, c.topic))
			}
		})
	}
}

// A topic that is gone is not waited for as long as the transaction lasts.
func TestAddPartitionsOfAMissingTopicFails(t *testing.T) {
	t.Parallel()
	newCell(t, fakeBench(0), &scenario{key: kmsg.AddPartitionsToTxn}, fault{}).do(func(t *testing.T, c *cell) {
		ctx := tableContext(t)
		open(c, ctx)
		err := c.s.AddPartitions(ctx, map[string][]int32{"gone": {0}})
		require.ErrorIs(t, err, kerr.UnknownTopicOrPartition)
		require.Equal(t, abortable|notCommitted, faulttable.FactsOf(err), "%v", err)
		require.NoError(t, c.s.Abort(ctx))
	})
}

// Later offsets take the place of those that were cut short: nobody has to send
// the older ones again, which would take the group back.
func TestLaterOffsetsRepeatThoseThatWereCutShort(t *testing.T) {
	for _, txnVersion := range []int16{2, 0} {
		newCell(t, fakeBench(txnVersion), &scenario{key: kmsg.TxnOffsetCommit}, fault{}).do(func(t *testing.T, c *cell) {
			ctx := tableContext(t)
			open(c, ctx)
			send := func(ctx context.Context, offsets map[int32]int64) error {
				parts := make(map[int32]kgo.EpochOffset)
				for p, o := range offsets {
					parts[p] = kgo.EpochOffset{Epoch: -1, Offset: o}
				}
				return c.s.SendOffsets(ctx, map[string]map[int32]kgo.EpochOffset{c.topic: parts}, txnsession.Unfenced(c.group))
			}
			held := c.net.Inject(faultnet.Fault{Key: int16(kmsg.TxnOffsetCommit), Node: faultnet.Any, Action: faultnet.Delay})
			cut, cancel := context.WithCancel(ctx)
			go func() {
				_ = held.WaitApplied(cut)
				cancel()
			}()
			require.ErrorIs(t, send(cut, map[int32]int64{0: 5, 1: 5}), context.Canceled)
			held.Remove()
			c.rejects(c.s, "Commit", "Prepare")
			require.NoError(t, send(ctx, map[int32]int64{0: 10}))
			c.rejects(c.s, "Commit", "Prepare")
			require.NoError(t, send(ctx, map[int32]int64{1: 4}))
			c.rejects(c.s, "Commit", "Prepare")
			require.NoError(t, send(ctx, map[int32]int64{1: 11}))
			require.NoError(t, c.s.Commit(ctx))
			require.EqualValues(t, 10, c.b.committedOffset(t, c.group, c.topic))
		})
	}
}
