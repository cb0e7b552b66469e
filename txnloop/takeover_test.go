package txnloop_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

// The transaction timeout is five minutes, which the test does not wait for.
func TestTransactionOfAKilledProcessIsAborted(t *testing.T) {
	on(t, everywhere, 2, func(k *kit) {
		k.produce(10)
		killed := k.process()
		commit := killed.inject(kmsg.EndTxn, faultnet.CutBefore, faultnet.Forever, 0)
		killed.run(k.source(), k.mirror, txnloop.HandlerTimeout(5*time.Minute), txnloop.StopTimeout(0))
		require.NoError(k, commit.WaitHits(k.Context(), 1))
		killed.net.DownAll()
		killed.cancel()
		require.Len(k, k.ids("Ongoing"), 1)
		k.run(k.mirror)
		k.finished()
	})
}

func TestTakeOverWithoutDescribeTransactions(t *testing.T) {
	on(t, []setup{cooperative}, 3, func(k *kit) {
		k.produce(3)
		killed := k.kgo(kgo.TransactionalID(k.group+"/in/2/1"), kgo.TransactionTimeout(5*time.Minute))
		require.NoError(k, killed.BeginTransaction())
		require.NoError(k, killed.ProduceSync(k.Context(), &kgo.Record{Topic: k.out}).FirstErr())
		p := k.process()
		rejected := p.inject(kmsg.DescribeTransactions, faultnet.Answer, faultnet.Forever, kerr.UnsupportedVersion.Code)
		p.run(k.source(), k.mirror)
		k.finished()
		require.Positive(k, rejected.Hits())
	})
}

// Processes join and leave while transactions are open and records wait for their retry.
func TestRebalancesInMidTransaction(t *testing.T) {
	on(t, groups, 4, func(k *kit) {
		var assigned, revoked, calls atomic.Int32
		count := func(n *atomic.Int32) func(context.Context, *kgo.Client, map[string][]int32) {
			return func(_ context.Context, _ *kgo.Client, ps map[string][]int32) { n.Add(int32(len(ps[k.in]))) }
		}
		k.consumer = append(slices.Clip(k.consumer), kgo.OnPartitionsAssigned(count(&assigned)), kgo.OnPartitionsRevoked(count(&revoked)), kgo.OnPartitionsLost(count(&revoked)))
		var recovered atomic.Bool
		start := func() *process {
			p := k.run(k.failing(func(n int) bool {
				<-time.After(time.Millisecond)
				return n == 23 && !recovered.Load() || calls.Add(1)%200 == 0
			}), txnloop.MaxRecords(10), txnloop.CommitEvery(time.Second), txnloop.RetryFor(time.Hour))
			k.eventually("it has work", func() bool {
				k.produce(40)
				return p.Stats().Records > 0
			})
			return p
		}
		last := start()
		for range 3 {
			next := start()
			require.NoError(k, last.stop())
			last = next
		}
		recovered.Store(true)
		k.finished()
		require.NoError(k, last.stop())
		require.Greater(k, assigned.Load(), int32(4))
		require.GreaterOrEqual(k, revoked.Load(), assigned.Load())
	})
}

// A member's JoinGroup takes so long that the group continues without it. It returns to the same
// partition, with a record that another member has processed since.
func TestMemberIsExpelledWhileItJoins(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		var recovered atomic.Bool
		p := k.run(k.failing(func(int) bool { return !recovered.Load() }))
		k.eventually("the record is queued for retry", func() bool { return p.Stats().Retries > 0 })
		join := p.inject(kmsg.JoinGroup, faultnet.DelayRequest, 1, 0)
		other := k.run(k.mirror)
		k.finished()
		require.NoError(k, other.stop())
		require.Equal(k, 1, join.Hits())
		join.Release()
		k.pass(5 * time.Second)
		recovered.Store(true)
		k.produce(1)
		k.pass(10 * time.Second)
		k.finished()
	})
}

// A commit succeeds without a response, and then its ID is fenced. The transaction has no output
// whose marker could show the outcome.
func TestCommitWithUnknownOutcomeIsNotRepeated(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(1)
		var calls atomic.Int32
		p := k.process()
		lost := p.net.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.CutAfter, Delay: 2 * time.Second})
		p.run(k.source(), func(_ context.Context, _ *txnloop.Tx, recs []*kgo.Record) error {
			calls.Add(int32(len(recs)))
			return nil
		})
		require.NoError(k, lost.WaitHits(k.Context(), 1))
		k.pass(time.Second)
		k.fenceAll()
		k.produce(1)
		k.pass(20 * time.Second)
		require.EqualValues(k, 2, calls.Load())
		require.NoError(k, p.stop())
	})
}

func (k *kit) fenceAll() {
	for _, id := range k.ids() {
		s, err := txnsession.New(k.nc, id)
		require.NoError(k, err)
		require.NoError(k, errors.Join(s.Initialize(k.Context()), s.Close(k.Context())))
	}
}

func TestFencedSessionsAreReplaced(t *testing.T) {
	on(t, everywhere, 1, func(k *kit) {
		p := k.run(k.mirror)
		for range 3 {
			k.produce(2)
			k.finished()
			k.fenceAll()
		}
		require.Positive(k, p.Stats().Retries)
	})
}

func TestAllBrokersAreDownForMinutes(t *testing.T) {
	on(t, append([]setup{withClaims, withKIP1289}, embeddedGroups...), 2, func(k *kit) {
		p := k.run(k.mirror, txnloop.DeadLetters(k.letters), txnloop.RetryFor(time.Second))
		for _, at := range []kmsg.Key{kmsg.InitProducerID, kmsg.Produce, kmsg.EndTxn} {
			held := p.inject(at, faultnet.Delay, 1, 0)
			k.produce(10)
			require.NoError(k, held.WaitHits(k.Context(), 1))
			p.net.DownAll()
			k.pass(2 * time.Minute)
			p.net.UpAll()
			k.produce(10)
			k.finished()
		}
	})
}

func TestMissingACLEndsRun(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(1)
		for key, denied := range map[kmsg.Key]*kerr.Error{kmsg.InitProducerID: kerr.TransactionalIDAuthorizationFailed, kmsg.Produce: kerr.TopicAuthorizationFailed} {
			p := k.process()
			p.inject(key, faultnet.Answer, faultnet.Forever, denied.Code)
			if p.run(k.source(), k.mirror); k.share && key == kmsg.Produce { // a restart would cost the record a delivery
				k.pass(time.Minute)
				require.ErrorIs(k, p.Status().Err, denied)
				require.NoError(k, p.stop())
				continue
			}
			require.ErrorIs(k, p.wait(), denied)
			require.True(k, slices.ContainsFunc(p.failures, func(f txnloop.Failure) bool { return f.Fatal }))
		}
	})
}

func TestDeletedTopicDoesNotBlockTheOthers(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		_, err := k.admin.CreateTopic(k.Context(), 1, 1, nil, "old")
		require.NoError(k, err)
		require.NoError(k, k.raw.ProduceSync(k.Context(), &kgo.Record{Topic: "old"}).FirstErr())
		in := txnloop.ConsumerGroup(k.group, []string{k.in, "old"})
		k.process().run(in, oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if recs[0].Topic == "old" {
				_, _ = k.admin.DeleteTopic(ctx, "old")
				return nil
			}
			return k.mirror(ctx, tx, recs)
		}))
		k.pass(5 * time.Second)
		k.produce(5)
		k.finished()
	})
}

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

// docs/reference/txnloop.md advises a short session timeout unless the instance IDs are stable.
func TestShortSessionOrStableInstanceIDSpeedsUpATakeover(t *testing.T) {
	short, pod0, pod1 := kgo.SessionTimeout(10*time.Second), kgo.InstanceID("pod-0"), kgo.InstanceID("pod-1")
	for name, c := range map[string]struct {
		killed, successor []kgo.Opt
		least, most       time.Duration
	}{
		"default":                            {least: 35 * time.Second, most: 48 * time.Second},
		"SessionTimeout":                     {killed: []kgo.Opt{short}, successor: []kgo.Opt{short}, most: 13 * time.Second},
		"InstanceID":                         {killed: []kgo.Opt{pod0}, successor: []kgo.Opt{pod0}, most: 3 * time.Second},
		"another InstanceID":                 {killed: []kgo.Opt{pod0}, successor: []kgo.Opt{pod1}, least: 35 * time.Second, most: 48 * time.Second},
		"another InstanceID, SessionTimeout": {killed: []kgo.Opt{pod0, short}, successor: []kgo.Opt{pod1, short}, most: 13 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.killInTransaction(txnloop.ConsumerGroup(k.group, []string{k.in}, c.killed...))
				killedAt := time.Now()
				k.process().run(txnloop.ConsumerGroup(k.group, []string{k.in}, c.successor...), k.mirror)
				k.finished()
				require.WithinRange(k, time.Now(), killedAt.Add(c.least), killedAt.Add(c.most))
			})
		})
	}
}

// TransactionalIDs' documentation requires the same prefix in every process.
func TestSuccessorNeedsTheSamePrefixToAbortAnOpenTransaction(t *testing.T) {
	followedAndIgnored(t, cooperative, 1, func(k *kit, isFollowed bool) {
		k.killInTransaction(k.source(), txnloop.TransactionalIDs("shop."), txnloop.HandlerTimeout(5*time.Minute))
		prefix := "other."
		if isFollowed {
			prefix = "shop."
		}
		k.run(k.mirror, txnloop.TransactionalIDs(prefix))
		k.pass(30 * time.Second)
		require.Equal(k, isFollowed, len(k.read(k.out)) == 3)
	})
}
