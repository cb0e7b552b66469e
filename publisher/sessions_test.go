package publisher_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txntest"
)

func TestSessionsSetsTheIDsAndTheRunningGroups(t *testing.T) {
	for sessions, running := range map[int]int{1: 1, 8: 1, 9: 2, 32: 4, 64: 8} {
		t.Run(fmt.Sprint(sessions), func(t *testing.T) {
			inBubble(t, func(k *kit) {
				pub := k.publisherWith(publisher.Sessions(sessions))
				require.Equal(k, sessions, pub.Pool().Stats().Idle)
				k.unblock = make(chan struct{})
				var calls []<-chan result
				for range 10 {
					calls = append(calls, start(k.Ctx(), pub, record(0, "block")))
				}
				require.Equal(k, running, pub.Stats().InTransaction)
				close(k.unblock)
				k.requireSuccess(calls...)
			})
		})
	}
}

func TestSessionsFitsAPublisherToItsACLs(t *testing.T) {
	const allowedIDs = 5
	cluster := kafkatest.Shared(t, kafkatest.Secured())
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	user, topic := kafkatest.UniqueID(t), kafkatest.Topic(t, cluster, 1)
	require.NoError(t, cluster.AddUser(ctx, user))
	require.NoError(t, cluster.Allow(ctx, user, kmsg.ACLResourceTypeTopic, topic, kmsg.ACLOperationWrite))
	for i := range allowedIDs {
		require.NoError(t, cluster.Allow(ctx, user, kmsg.ACLResourceTypeTransactionalId, fmt.Sprint(user, "-", i), kmsg.ACLOperationWrite))
	}
	nc, err := netclient.New(cluster.UserOpts(user)...)
	require.NoError(t, err)
	defer nc.Close()

	tooLarge, err := publisher.New(nc, user)
	require.NoError(t, err)
	require.ErrorIs(t, tooLarge.Initialize(ctx), kerr.TransactionalIDAuthorizationFailed)
	require.NoError(t, tooLarge.Close(ctx))

	pub, err := publisher.New(nc, user, publisher.Sessions(allowedIDs))
	require.NoError(t, err)
	defer pub.Close(ctx)
	require.NoError(t, pub.Initialize(ctx))
	for range 2 * allowedIDs {
		require.NoError(t, pub.Publish(ctx, &kgo.Record{Topic: topic}))
	}
}

func TestSessionsMustBePositive(t *testing.T) {
	inBubble(t, func(k *kit) {
		for _, n := range []int{0, -1} {
			_, err := publisher.New(k.nc, prefix, publisher.Sessions(n))
			require.ErrorContains(k, err, "at least 1")
		}
	})
}

func TestFewSessionsRecoverFromAStall(t *testing.T) {
	for _, sessions := range []int{1, 2} {
		t.Run(fmt.Sprint(sessions), func(t *testing.T) {
			inBothVersions(t, func(k *kit) {
				pub := k.publisherWith(publisher.Sessions(sessions))
				restore := k.takeSickPartitionOffline()
				calls, values := k.startMany(pub, sick, 20)
				time.Sleep(20 * time.Second) // the bubble's clock
				restore()
				k.requireSuccess(calls...)
				k.requireCommitted(values...)
			})
		})
	}
}

// The halves of failed groups wait for the one session. If that wait made them start over, they would meet the
// rejected calls again.
func TestOneSessionSortsOutManyRejectedCalls(t *testing.T) {
	inBothVersions(t, func(k *kit) {
		pub := k.publisherWith(publisher.Sessions(1))
		bad := rejectedRecord(k.Kit)
		k.cacheMetadata(bad.Topic)
		k.delay(faultnet.Any, 30*time.Millisecond)
		ctx, cancel := context.WithTimeout(k.Context(), 10*time.Minute)
		defer cancel()
		var good, rejected []<-chan result
		for range 20 {
			rejected = append(rejected, start(ctx, pub, &kgo.Record{Topic: bad.Topic, Value: bad.Value}))
			for range 4 {
				good = append(good, start(ctx, pub, record(0, "")))
			}
		}
		k.Log("the last good call took", k.requireSuccess(good...))
		for _, call := range rejected {
			require.ErrorIs(k, (<-call).err, publisher.ErrRejected)
		}
	})
}

// The doc comment of Sessions quotes the results of this workload, and advises five or more if brokers reject calls.
// The limits are wide, because the order of goroutines decides which calls share a transaction.
func TestFiveSessionsKeepRejectedCallsFromFailingHealthyOnes(t *testing.T) {
	const calls, healthy = 2000, 1980
	for sessions, want := range map[int]struct{ least, most float64 }{1: {5, 80}, 2: {0, 30}, 5: {0, 1}} {
		t.Run(fmt.Sprint(sessions), func(t *testing.T) {
			inBubble(t, func(k *kit) {
				pub := k.publisherWith(publisher.Sessions(sessions))
				bad := rejectedRecord(k.Kit)
				k.cacheMetadata(bad.Topic)
				k.delay(faultnet.Any, 30*time.Millisecond)
				var callers sync.WaitGroup
				var timedOut atomic.Int32
				for i := range int32(calls) {
					ctx := k.Within(time.Second)
					callers.Go(func() {
						if i%100 == 50 {
							assert.Error(k, pub.Publish(ctx, &kgo.Record{Topic: bad.Topic, Value: bad.Value}))
						} else if err := pub.Publish(ctx, record(i%partitions, "")); err != nil {
							assert.ErrorIs(k, err, context.DeadlineExceeded)
							timedOut.Add(1)
						}
					})
					time.Sleep(time.Second / 200) // the bubble's clock
				}
				callers.Wait()
				percent := 100 * float64(timedOut.Load()) / healthy
				k.Logf("%.1f%% of the healthy calls have timed out", percent)
				require.GreaterOrEqual(k, percent, want.least)
				require.LessOrEqual(k, percent, want.most)
			})
		})
	}
}

// The doc comment of Sessions advises more of them if calls time out in the queue. Two calls of 300 KB do not fit into
// one group, so each needs a transaction of its own.
func TestMoreSessionsKeepLargeCallsFromTimingOutInTheQueue(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		pub := openPublisher(e, bubble.IfFollowed(isFollowed, []publisher.Opt{publisher.Sessions(128)}, nil)...)
		e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Times: -1, Action: txntest.Delay, Delay: 400 * time.Millisecond})
		ctx := e.Within(time.Second)
		value := make([]byte, 300_000)
		var calls sync.WaitGroup
		var timedOut atomic.Int32
		for range 16 {
			calls.Go(func() {
				if err := pub.Publish(ctx, &kgo.Record{Topic: "orders", Value: value}); err != nil {
					assert.ErrorContains(t, err, "queued behind")
					timedOut.Add(1)
				}
			})
		}
		calls.Wait()
		require.Equal(t, isFollowed, timedOut.Load() == 0, "%d calls have timed out", timedOut.Load())
	})
}
