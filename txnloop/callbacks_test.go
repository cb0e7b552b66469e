package txnloop_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

func TestCallbacksDoNotOverlapCalls(t *testing.T) {
	on(t, embeddedGroups, 4, func(k *kit) {
		k.produce(100)
		var inUse atomic.Bool
		var callbacks atomic.Int32
		use := func() {
			assert.False(k, inUse.Swap(true), "a callback overlaps a call")
			k.pass(200 * time.Millisecond)
			inUse.Store(false)
		}
		callback := func(context.Context, *kgo.Client, map[string][]int32) {
			callbacks.Add(1)
			use()
		}
		in := k.consumerGroup(kgo.OnPartitionsAssigned(callback), kgo.OnPartitionsRevoked(callback), kgo.OnPartitionsLost(callback))
		p := k.process().run(in, func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			use()
			return k.mirror(ctx, tx, recs)
		}, txnloop.MaxRecords(1))
		p.awaitRecords(1)
		other := k.run(k.taking(time.Second), txnloop.MaxRecords(1))
		other.awaitRecords(1)
		require.NoError(k, other.stop())
		k.finished()
		require.GreaterOrEqual(k, callbacks.Load(), int32(3))
	})
}

func TestSetOffsetsInOnPartitionsAssignedChoosesTheStart(t *testing.T) {
	on(t, embeddedGroups, 1, func(k *kit) {
		k.produce(3)
		k.sent = 0 // these are skipped
		p := k.process().run(k.consumerGroup(kgo.OnPartitionsAssigned(func(_ context.Context, cl *kgo.Client, _ map[string][]int32) {
			cl.SetOffsets(map[string]map[int32]kgo.EpochOffset{k.in: {0: {Epoch: -1, Offset: 3}}})
		})), k.mirror)
		p.awaitPartitions(1)
		require.EqualValues(k, 3, k.committed(0))
		k.produce(2)
		k.finished()
		require.Empty(k, p.failures)
	})
}

func TestPartitionWithoutALeaderDoesNotDelayTheStartOfOthers(t *testing.T) {
	on(t, embeddedGroups, 2, func(k *kit) {
		k.produce(10)
		p := k.process()
		offline := p.net.Inject(faultnet.Fault{
			Key: int16(kmsg.ListOffsets), Node: faultnet.Any, Action: faultnet.Rewrite, Times: faultnet.Forever,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				for _, topic := range resp.(*kmsg.ListOffsetsResponse).Topics {
					for i := range topic.Partitions {
						if topic.Partitions[i].Partition == 1 {
							topic.Partitions[i].ErrorCode = kerr.LeaderNotAvailable.Code
						}
					}
				}
			},
		})
		p.run(k.source(), k.mirror)
		require.ErrorContains(k, p.requireReported().Err, `partition 1 of topic "in"`)
		require.EqualValues(k, 5, p.Stats().Records)
		require.Positive(k, offline.Hits())
		offline.Remove()
		k.finished()
	})
}

func TestBlockedCallbackCanEndTheCallThatDelaysARebalance(t *testing.T) {
	on(t, []setup{eagerTV0}, 2, func(k *kit) {
		k.produce(4)
		isCalled, blocked := make(chan struct{}, 4), make(chan struct{}, 1)
		in := k.consumerGroup(kgo.OnPartitionsCallbackBlocked(func(context.Context, *kgo.Client) {
			select {
			case blocked <- struct{}{}:
			default:
			}
		}))
		p := k.process().run(in, func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if isCalled <- struct{}{}; len(isCalled) == 1 {
				select {
				case <-blocked:
				case <-ctx.Done():
					return ctx.Err()
				}
			}
			return k.mirror(ctx, tx, recs)
		})
		k.eventually("the handler is called", func() bool { return len(isCalled) > 0 })
		k.run(k.mirror)
		k.finished()
		require.Empty(k, p.failed("handle"))
	})
}
