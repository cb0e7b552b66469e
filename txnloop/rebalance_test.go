package txnloop_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

// A member with only an eager balancer joins during a call of one that has both kinds. The group then
// reassigns the partitions without waiting for a revocation.
func TestFallbackToEagerRepeatsNothing(t *testing.T) {
	on(t, []setup{cooperative, kafkaGroup}, 2, func(k *kit) {
		k.produce(20)
		var log callLog
		var called atomic.Bool
		both := k.consumerGroup(kgo.Balancers(kgo.CooperativeStickyBalancer(), kgo.RangeBalancer()))
		k.process().run(both, log.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if !called.Swap(true) {
				<-time.After(4 * time.Second) // longer than the rebalance would take
			}
			return k.mirror(ctx, tx, recs)
		}))
		k.eventually("the call has begun", called.Load)
		eager := k.process().run(k.consumerGroup(eagerOpts...), log.wrap(k.mirror))
		eager.awaitPartitions(1)
		k.produce(20)
		k.finished()
		require.Len(k, log.all(), k.sent)
		described, err := k.admin.DescribeGroups(k.Context(), k.group)
		require.NoError(k, err)
		require.Equal(k, "range", described[k.group].Protocol)
	})
}

// A static member's JoinGroup is delayed beyond the rebalance timeout. It stays in the group, and still
// buffers records that another member processes meanwhile.
func TestStaticMemberMissesARebalance(t *testing.T) {
	for name, otherLeaves := range map[string]bool{"and loses the partition": false, "and gets the partition back unrevoked": true} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative, kafkaGroup}, 2, func(k *kit) {
				k.produce(10)
				var recovered atomic.Bool
				shortRebalance := txnloop.HandlerTimeout(time.Second)
				static := k.process()
				// The rebalance must time out before the session, which the loop's own timeouts prevent.
				impatient := static.net.Inject(faultnet.Fault{
					Key: int16(kmsg.JoinGroup), Node: faultnet.Any, Action: faultnet.Rewrite, Times: faultnet.Forever,
					EditRequest: func(req kmsg.Request) { req.(*kmsg.JoinGroupRequest).RebalanceTimeoutMillis = 11_000 },
				})
				static.run(k.consumerGroup(kgo.InstanceID("static"), kgo.SessionTimeout(time.Minute)),
					retriable(k.failing(func(int) bool { return !recovered.Load() })), shortRebalance)
				k.eventually("both partitions are blocked", func() bool {
					ps := static.Status().Partitions
					return len(ps) == 2 && !ps[0].BlockedSince.IsZero() && !ps[1].BlockedSince.IsZero()
				})
				impatient.Remove()
				join := static.inject(kmsg.JoinGroup, faultnet.DelayRequest, faultnet.Forever, 0)
				other := k.run(k.mirror, shortRebalance)
				other.awaitRecords(5)
				if otherLeaves {
					require.NoError(k, other.stop())
				}
				require.Positive(k, join.Hits())
				// For this long, the member has the new generation but not its assignment.
				assignment := static.net.Inject(faultnet.Fault{Key: int16(kmsg.SyncGroup), Node: faultnet.Any, Action: faultnet.Delay, Delay: 2 * time.Second})
				join.Remove()
				require.NoError(k, assignment.WaitApplied(k.Context()))
				recovered.Store(true)
				k.produce(10)
				k.finished()
				if otherLeaves {
					require.True(k, slices.ContainsFunc(static.failed("join"), func(f txnloop.Failure) bool { return strings.Contains(f.Err.Error(), "missed a rebalance") }))
				}
			})
		})
	}
}

func TestOrdinaryRebalancesRepeatNoCall(t *testing.T) {
	static := setup{name: "static", consumer: []kgo.Opt{kgo.InstanceID("static")}}
	on(t, append([]setup{static}, groups...), 4, func(k *kit) {
		var log callLog
		start := func() *process {
			p := k.run(log.wrap(k.taking(30*time.Millisecond)), txnloop.MaxRecords(5), txnloop.CommitEvery(300*time.Millisecond))
			k.eventually("it has work", func() bool {
				k.produce(20) // as much as one member can process
				return p.Stats().Records > 0
			})
			return p
		}
		first := start()
		if k.name == static.name {
			k.consumer = nil
		}
		second := start()
		third := start()
		require.NoError(k, second.stop())
		k.produce(40)
		k.finished()
		require.Len(k, log.all(), k.sent)
		require.Zero(k, first.Stats().Retries+second.Stats().Retries+third.Stats().Retries)
	})
}

func TestCooperativeMemberKeepsWorkingDuringAJoin(t *testing.T) {
	on(t, []setup{cooperative, kafkaGroup}, 2, func(k *kit) {
		p := k.process().run(k.consumerGroup(kgo.SessionTimeout(time.Minute)), k.mirror)
		p.awaitPartitions(2)
		join := p.inject(kmsg.JoinGroup, faultnet.DelayRequest, 1, 0)
		other := k.run(k.mirror)
		require.NoError(k, join.WaitHits(k.Context(), 1))
		k.produce(10)
		k.finished()
		require.EqualValues(k, 10, p.Stats().Records)
		require.Empty(k, other.Status().Partitions)
		join.Release()
		other.awaitPartitions(1)
	})
}

// The broker has begun a generation that the member has not heard of when it sends its offsets.
func TestCommitWaitsForTheNextGeneration(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		var log callLog
		p := k.run(log.wrap(k.mirror))
		p.awaitPartitions(1)
		join := p.inject(kmsg.JoinGroup, faultnet.Delay, 1, 0)
		k.run(log.wrap(k.mirror))
		require.NoError(k, join.WaitApplied(k.Context()))
		k.produce(3)
		k.pass(time.Second)
		require.Equal(k, 1, p.net.Requests(int16(kmsg.TxnOffsetCommit)))
		require.Zero(k, p.Stats().Records)
		join.Release()
		k.finished()
		require.Len(k, log.all(), 3)
	})
}

// The member's session expires while a transaction is being written. It rejoins, and gets the same
// partition under a new member ID, before it sends the offsets of that transaction.
func TestOffsetsOfAnEndedAssignmentAreNotCommitted(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		p := k.run(k.mirror)
		p.awaitPartitions(2)
		// Until it is initialized, the next owner has no transaction to abort.
		initialize := p.inject(kmsg.InitProducerID, faultnet.DelayRequest, 1, 0)
		k.produce(2)
		require.NoError(k, initialize.WaitHits(k.Context(), 1))
		expel := p.inject(kmsg.Heartbeat, faultnet.Answer, 1, kerr.UnknownMemberID.Code)
		join := p.inject(kmsg.JoinGroup, faultnet.DelayRequest, 1, 0)
		require.NoError(k, expel.WaitHits(k.Context(), 1))
		other := k.run(k.mirror)
		k.finished()
		require.NoError(k, other.stop())
		join.Remove()
		p.awaitPartitions(2)
		initialize.Release()
		k.pass(5 * time.Second)
		k.produce(2)
		k.finished()
		require.NotEmpty(k, p.said("taken the partitions away"))
	})
}

func TestEachMemberHasItsOwnInstanceID(t *testing.T) {
	on(t, []setup{cooperative}, 3, func(k *kit) {
		p := k.process().run(k.consumerGroup(kgo.InstanceID("host")), k.mirror, txnloop.Members(3))
		k.pass(10 * time.Second)
		require.NoError(k, p.Status().Err)
		described, err := k.admin.DescribeGroups(k.Context(), k.group)
		require.NoError(k, err)
		var ids []string
		for _, m := range described[k.group].Members {
			ids = append(ids, *m.InstanceID)
		}
		require.ElementsMatch(k, []string{"host", "host-1", "host-2"}, ids)
		k.produce(9)
		k.finished()
	})
}

// The InitProducerID of a partition's former owner reaches the broker after its successor has begun to
// use the same transactional ID.
func TestMemberFencedInMidTransactionContinues(t *testing.T) {
	for name, at := range map[string]kmsg.Key{"before it produces": kmsg.Produce, "before it sends offsets": kmsg.TxnOffsetCommit} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{eagerTV0, cooperative, kafka39}, 1, func(k *kit) {
				k.produce(1)
				former := k.process()
				late := former.inject(kmsg.InitProducerID, faultnet.CutLate, faultnet.Forever, 0)
				former.run(k.source(), k.mirror, txnloop.StopTimeout(0))
				require.NoError(k, late.WaitHits(k.Context(), 1))
				require.NoError(k, former.stop())

				p := k.process()
				held := p.inject(at, faultnet.DelayRequest, 1, 0)
				p.run(k.source(), k.mirror)
				require.NoError(k, held.WaitHits(k.Context(), 1))
				late.Release()
				require.NoError(k, former.net.Wait(k.Context(), func(log []faultnet.Request) bool {
					return slices.ContainsFunc(log, func(r faultnet.Request) bool { return r.Key == int16(kmsg.InitProducerID) && r.Served })
				}))
				held.Release()
				for range 6 {
					k.finished()
					k.produce(1)
				}
				k.finished()
				require.Positive(k, p.Stats().Retries, "it was fenced")
				require.LessOrEqual(k, p.Stats().Retries, int64(2), "the fenced session is not used again")
				require.NoError(k, p.Status().Err)
			})
		})
	}
}

// A slow former owner initializes the IDs that an idle member uses, and aborts a transaction with each.
// With transaction version 0 that resembles a timeout of the member's own transaction, but no abort
// of the fenced session can succeed.
func TestMemberFencedByASlowFormerOwnerContinues(t *testing.T) {
	on(t, []setup{eagerTV0, cooperative, kafka39}, 1, func(k *kit) {
		p := k.run(k.mirror)
		transact := func(times int) {
			for range times {
				k.produce(1)
				k.finished()
			}
		}
		transact(2)
		require.Len(k, k.ids(), 2)
		for _, id := range k.ids() {
			former := k.kgo(kgo.TransactionalID(id))
			require.NoError(k, former.BeginTransaction())
			require.NoError(k, former.ProduceSync(k.Context(), &kgo.Record{Topic: k.out}).FirstErr())
			require.NoError(k, former.EndTransaction(k.Context(), kgo.TryAbort))
		}
		transact(3)
		require.Positive(k, p.Stats().Retries, "it was fenced")
		require.NoError(k, p.Status().Err)
	})
}

// The first call outlasts the rebalance timeout, and returns while the partition's next owner works.
func TestSlowFormerOwnerDoesNotStopItsSuccessor(t *testing.T) {
	on(t, []setup{eagerTV0}, 1, func(k *kit) {
		k.produce(1)
		called := make(chan struct{})
		wake, letWake := context.WithCancel(k.Context())
		hang := sync.OnceFunc(func() {
			close(called)
			<-wake.Done()
		})
		slow := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			hang()
			return k.mirror(ctx, tx, recs)
		}, txnloop.HandlerTimeout(time.Second))
		<-called
		k.run(k.mirror, txnloop.HandlerTimeout(time.Second))
		k.finished()
		k.produce(1) // for the second ID
		k.finished()
		letWake()
		k.eventually("the former owner has rejoined", func() bool { return slow.Status().Ready })
		for range 3 {
			k.produce(1)
			k.finished()
		}
	})
}

func TestStaticMemberSurvivesBeingFencedByItsOwnRejoin(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		p, lost := k.process(), make(chan struct{})
		markLost := sync.OnceFunc(func() { close(lost) })
		onLost := kgo.OnPartitionsLost(func(context.Context, *kgo.Client, map[string][]int32) { markLost() })
		p.run(k.consumerGroup(kgo.InstanceID("pod"), onLost), k.mirror)
		k.produce(1)
		p.awaitRecords(1)
		fenced := p.net.Inject(faultnet.Fault{
			Key: int16(kmsg.TxnOffsetCommit), Node: faultnet.Any, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				p.net.Inject(faultnet.Fault{Key: int16(kmsg.Heartbeat), Node: faultnet.Any, Action: faultnet.Answer, Code: kerr.UnknownMemberID.Code})
				<-lost
				resp.(*kmsg.TxnOffsetCommitResponse).Topics[0].Partitions[0].ErrorCode = kerr.FencedInstanceID.Code
			},
		})
		k.produce(1)
		k.finished()
		require.Equal(k, 1, fenced.Hits())
		require.NoError(k, p.stop())
	})
}
