package txnloop_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

// killInTransaction starts a process, and cuts it off while its transaction is open.
func (k *kit) killInTransaction(in txnloop.Source, opts ...txnloop.Opt) {
	k.Helper()
	killed := k.process().run(in, k.mirror, append(opts, txnloop.StopTimeout(0))...)
	killed.awaitPartitions(k.partitions)
	commit := killed.inject(kmsg.EndTxn, faultnet.CutBefore, faultnet.Forever, 0)
	k.produce(3)
	require.NoError(k, commit.WaitHits(k.Context(), 1))
	killed.net.DownAll()
	killed.cancel()
	require.Len(k, k.ids("Ongoing"), 1)
}

func TestShortSessionOrStableInstanceIDSpeedsUpATakeover(t *testing.T) {
	for name, c := range map[string]struct {
		opts        []kgo.Opt
		least, most time.Duration
	}{
		"default":        {least: 35 * time.Second, most: 48 * time.Second},
		"SessionTimeout": {opts: []kgo.Opt{kgo.SessionTimeout(10 * time.Second)}, most: 13 * time.Second},
		"InstanceID":     {opts: []kgo.Opt{kgo.InstanceID("pod-0")}, most: 3 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				in := txnloop.ConsumerGroup(k.group, []string{k.in}, c.opts...)
				k.killInTransaction(in)
				killedAt := time.Now()
				k.process().run(in, k.mirror)
				k.finished()
				require.WithinRange(k, time.Now(), killedAt.Add(c.least), killedAt.Add(c.most))
			})
		})
	}
}

func TestSuccessorNeedsTheSamePrefixToAbortAnOpenTransaction(t *testing.T) {
	withAndWithout(t, cooperative, 1, func(k *kit, isAdvised bool) {
		k.killInTransaction(k.source(), txnloop.TransactionalIDs("shop."), txnloop.HandlerTimeout(5*time.Minute))
		prefix := "other."
		if isAdvised {
			prefix = "shop."
		}
		k.run(k.mirror, txnloop.TransactionalIDs(prefix))
		k.pass(30 * time.Second)
		require.Equal(k, isAdvised, len(k.read(k.out)) == 3)
	})
}

// Offset 2 is failing when the first process stops.
func TestCommitInACallbackSkipsUnprocessedRecords(t *testing.T) {
	withAndWithout(t, cooperative, 1, func(k *kit, isAdvised bool) {
		k.produce(5)
		onRevoked := kgo.OnPartitionsRevoked(func(_ context.Context, cl *kgo.Client, _ map[string][]int32) {
			if !isAdvised {
				assert.NoError(k, cl.CommitUncommittedOffsets(k.Context()))
			}
		})
		p := k.process().run(k.consumerGroup(onRevoked), oneByOne(retriable(k.failing(oneOf(2)))))
		p.awaitRecords(2)
		require.NoError(k, p.stop())
		k.run(k.mirror)
		k.eventually("the offset is at the end", func() bool { return k.committed(0) == 5 })
		require.Equal(k, isAdvised, len(k.read(k.out)) == 5, "output: %v", k.read(k.out))
	})
}

// Retention has deleted the offsets 2 to 5, and the broker finds no offset for a time, as in a compacted topic.
func TestResetOffsetByTimeSkipsRecordsIfTheLookupFindsNothing(t *testing.T) {
	withAndWithout(t, cooperative, 1, func(k *kit, isAdvised bool) {
		var opts []kgo.Opt
		if !isAdvised {
			opts = append(opts, kgo.ConsumeResetOffset(kgo.NewOffset().AfterMilli(time.Now().Add(-time.Hour).UnixMilli())))
		}
		k.loseRecords(6)
		p := k.process()
		lookups := p.net.Inject(faultnet.TimeLookupsFindNothing())
		p.run(k.consumerGroup(opts...), k.mirror)
		k.pass(20 * time.Second)
		if isAdvised {
			require.Equal(k, []int{0, 1, 6, 7, 8, 9}, k.read(k.out))
			return
		}
		require.Positive(k, lookups.Hits())
		require.Equal(k, []int{0, 1}, k.read(k.out))
	})
}

// One member leaves and another joins, during a call that runs until its context is canceled. The session lasts 6 s.
func TestHandlerTimeoutBelowTheSessionKeepsAKIP848MemberInItsGroup(t *testing.T) {
	withAndWithout(t, kip848, 6, func(k *kit, isAdvised bool) {
		timeout := 30 * time.Second
		if isAdvised {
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
		require.Equal(k, isAdvised, !wasExpelled.Load())
	})
}

// The poll has a deadline of a second. The callback gives up on it after 30 s, because the test could not end otherwise.
func TestPollInACallbackBlocksTheRebalanceDespiteItsDeadline(t *testing.T) {
	withAndWithout(t, cooperative, 2, func(k *kit, isAdvised bool) {
		var once sync.Once
		onRevoked := kgo.OnPartitionsRevoked(func(ctx context.Context, cl *kgo.Client, _ map[string][]int32) {
			if isAdvised {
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
		require.Equal(k, isAdvised, time.Since(began) < 30*time.Second, "the rebalance took %v", time.Since(began))
		k.produce(4)
		k.finished()
	})
}
