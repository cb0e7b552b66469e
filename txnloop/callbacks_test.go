package txnloop_test

import (
	"context"
	"sync"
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

func TestCallbacksThatWaitForAStuckCallDoNotKeepItsPartitions(t *testing.T) {
	on(t, []setup{cooperative, eagerTV0}, 1, func(k *kit) {
		k.produce(3)
		var isStuck atomic.Bool
		var revoked atomic.Int32
		wake, letWake := context.WithCancel(k.Context())
		callback := func(context.Context, *kgo.Client, map[string][]int32) { assert.False(k, isStuck.Load()) }
		in := k.consumerGroup(kgo.SessionTimeout(45*time.Second), kgo.OnPartitionsAssigned(callback),
			kgo.OnPartitionsRevoked(func(ctx context.Context, cl *kgo.Client, partitions map[string][]int32) {
				callback(ctx, cl, partitions)
				revoked.Add(int32(len(partitions[k.in])))
			}))
		slow := k.process().run(in, func(context.Context, *txnloop.Tx, []*kgo.Record) error {
			isStuck.Store(true)
			defer isStuck.Store(false)
			<-wake.Done()
			return errBad
		}, txnloop.HandlerTimeout(time.Second))
		k.eventually("the call is stuck", isStuck.Load)
		other := k.run(k.mirror, txnloop.HandlerTimeout(time.Second))
		k.pass(20 * time.Second)
		require.EqualValues(k, 3, other.Stats().Records)
		require.Empty(k, slow.failed("leave"))
		letWake()
		k.eventually("the callback learns of the revocation", func() bool { return revoked.Load() > 0 })
		k.finished()
	})
}

func TestRebalanceWithoutCallbacksDoesNotWaitForACall(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		called := make(chan struct{}, 1)
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			called <- struct{}{}
			return k.taking(25*time.Second)(ctx, tx, recs)
		})
		<-called
		began := time.Now()
		for n := 2; n <= 3; n++ { // the second join needs the first one's callbacks to have returned
			k.run(k.mirror).awaitPartitions(0)
		}
		require.Less(k, time.Since(began), 15*time.Second)
		k.finished()
	})
}

// Offset 2 is failing when the first process stops.
// docs/reference/txnloop.md advises against committing in a callback.
func TestCommitInACallbackSkipsUnprocessedRecords(t *testing.T) {
	followedAndIgnored(t, cooperative, 1, func(k *kit, isFollowed bool) {
		k.produce(5)
		onRevoked := kgo.OnPartitionsRevoked(func(_ context.Context, cl *kgo.Client, _ map[string][]int32) {
			if !isFollowed {
				assert.NoError(k, cl.CommitUncommittedOffsets(k.Context()))
			}
		})
		p := k.process().run(k.consumerGroup(onRevoked), oneByOne(retriable(k.failing(oneOf(2)))))
		p.awaitRecords(2)
		require.NoError(k, p.stop())
		k.run(k.mirror)
		k.eventually("the offset is at the end", func() bool { return k.committed(0) == 5 })
		require.Equal(k, isFollowed, len(k.read(k.out)) == 5, "output: %v", k.read(k.out))
	})
}

// The poll has a deadline of a second. The callback gives up on it after 30 s, because the test could not end otherwise.
// docs/reference/txnloop.md advises against polling in a callback.
func TestPollInACallbackBlocksTheRebalanceDespiteItsDeadline(t *testing.T) {
	followedAndIgnored(t, cooperative, 2, func(k *kit, isFollowed bool) {
		var once sync.Once
		onRevoked := kgo.OnPartitionsRevoked(func(ctx context.Context, cl *kgo.Client, _ map[string][]int32) {
			if isFollowed {
				return
			}
			once.Do(func() {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				returned := make(chan struct{})
				go func() {
					defer cl.AllowRebalance()
					cl.PollFetches(ctx)
					close(returned)
				}()
				select {
				case <-returned:
				case <-time.After(30 * time.Second):
				}
			})
		})
		k.process().run(k.consumerGroup(onRevoked), k.mirror).awaitPartitions(2)
		began := time.Now()
		k.run(k.mirror).awaitPartitions(1)
		require.Equal(k, isFollowed, time.Since(began) < 30*time.Second, "the rebalance took %v", time.Since(began))
		k.produce(4)
		k.finished()
	})
}

// One member leaves and another joins, during a call that runs until its context is canceled. The session lasts 6 s.
// docs/reference/txnloop.md advises a HandlerTimeout below the session timeout.
func TestHandlerTimeoutBelowTheSessionKeepsAKIP848MemberInItsGroup(t *testing.T) {
	followedAndIgnored(t, kip848, 6, func(k *kit, isFollowed bool) {
		timeout := 30 * time.Second
		if isFollowed {
			timeout = sessionTimeout - time.Second
		}
		var wasCalled, wasExpelled atomic.Bool
		onLost := kgo.OnPartitionsLost(func(context.Context, *kgo.Client, map[string][]int32) { wasExpelled.Store(true) })
		onAssigned := kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) {}) // it waits for the call
		leaving := k.run(k.mirror)
		k.process().run(k.consumerGroup(onAssigned, onLost), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if !wasCalled.Swap(true) {
				<-ctx.Done()
				return txnloop.Retriable(ctx.Err())
			}
			return k.mirror(ctx, tx, recs)
		}, txnloop.HandlerTimeout(timeout)).awaitPartitions(3)
		k.produce(6)
		k.eventually("the call has begun", wasCalled.Load)
		require.NoError(k, leaving.stop())
		k.pass(time.Second)
		k.run(k.mirror)
		k.pass(40 * time.Second)
		k.finished()
		require.Equal(k, isFollowed, !wasExpelled.Load())
	})
}
