package txnsession_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// ordersMember returns a member of the group "g" that consumes "orders". The caller closes it.
func ordersMember(e *bubble.Env, opts ...kgo.Opt) *kgo.Client {
	opts = append(opts, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	consumer, err := kgo.NewClient(append(e.Cluster.Opts(), opts...)...)
	require.NoError(e.T, err)
	return consumer
}

// sendOnePoll begins a transaction, and adds the offsets of one poll to it.
func sendOnePoll(e *bubble.Env, session *txnsession.Session, consumer *kgo.Client) txnsession.Polled {
	polled := txnsession.PolledBy(consumer, consumer.PollFetches(e.T.Context()))
	require.NoError(e.T, session.Begin(e.T.Context()))
	require.NoError(e.T, session.SendOffsets(e.T.Context(), polled.Offsets, polled.Group))
	return polled
}

// docs/reference/sessions.md advises calling Initialize before consuming.
func TestConsumerWaitsForThePredecessorsOffsetsUntilInitialize(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.Write("tea")
		consumer := ordersMember(e, kgo.DisableAutoCommit())
		sendOnePoll(e, e.Initialized("biller"), consumer)
		consumer.Close()

		if isFollowed {
			e.Initialized("biller")
		}
		successor := ordersMember(e, kgo.DisableAutoCommit())
		defer successor.Close()
		require.Equal(t, bubble.IfFollowed(isFollowed, "tea", ""), polledValues(e, successor))
	})
}

// docs/reference/sessions.md advises against waiting for zero lag.
func TestGroupOnTransactionalInputKeepsALagOfOne(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Write("tea")
		session := e.Initialized("biller")
		consumer := ordersMember(e, kgo.DisableAutoCommit())
		defer consumer.Close()
		polled := sendOnePoll(e, session, consumer)
		require.NoError(t, session.Commit(t.Context()))
		require.Empty(t, polledValues(e, consumer))
		ends, err := kadm.NewClient(e.Client.KgoClient()).ListEndOffsets(t.Context(), "orders")
		require.NoError(t, err)
		require.Equal(t, polled.Offsets["orders"][0].Offset+1, ends["orders"][0].Offset)
	})
}

// The consumer is waiting in a fetch of "orders" when it gets a second topic's partition from the same broker.
// docs/reference/sessions.md advises a low FetchMaxWait.
func TestLowFetchMaxWaitSpeedsUpANewlyAssignedPartition(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		consumer := ordersMember(e, bubble.IfFollowed(isFollowed, []kgo.Opt{kgo.FetchMaxWait(100 * time.Millisecond)}, nil)...)
		defer consumer.Close()
		require.NoError(t, e.Client.KgoClient().ProduceSync(t.Context(), &kgo.Record{Topic: "bills"}).FirstErr())
		e.Write("tea")
		require.Equal(t, 1, consumer.PollFetches(t.Context()).NumRecords())
		synctest.Wait() // until the next fetch is waiting at the broker
		consumer.AddConsumeTopics("bills")
		began := time.Now()
		require.Equal(t, 1, consumer.PollFetches(t.Context()).NumRecords())
		require.Equal(t, isFollowed, time.Since(began) < 4*time.Second, "it took %v", time.Since(began))
	}, txntest.NumBrokers(1))
}

// Another member is in a long transaction, and holds up the rebalance that a third one has started.
// docs/reference/sessions.md advises AllowRebalance and LeaveGroupContext at shutdown.
func TestLeaveGroupContextLimitsTheWaitForAnotherMember(t *testing.T) {
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		join := func() *kgo.Client {
			return ordersMember(e, kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll(), kgo.Balancers(kgo.RangeBalancer()))
		}
		e.Write("tea")
		busy := join()
		defer busy.CloseAllowingRebalance()
		require.Equal(t, 1, busy.PollFetches(t.Context()).NumRecords())
		finish := time.AfterFunc(30*time.Second, busy.AllowRebalance)
		defer finish.Stop()
		leaving := join()
		defer leaving.Close()
		time.Sleep(5 * time.Second) // the bubble's clock
		groups, err := kadm.NewClient(e.Client.KgoClient()).DescribeGroups(t.Context(), "g")
		require.NoError(t, err)
		require.Equal(t, "PreparingRebalance", groups["g"].State)

		began := time.Now()
		leaving.AllowRebalance()
		if isFollowed {
			require.ErrorIs(t, leaving.LeaveGroupContext(e.Within(time.Second)), context.DeadlineExceeded)
		} else {
			leaving.Close()
		}
		require.Equal(t, isFollowed, time.Since(began) < 10*time.Second, "it took %v", time.Since(began))
	})
}

// pollOrders returns the first poll of a new consumer with manual commits, whose other settings are kgo's defaults.
func pollOrders(e *bubble.Env, opts ...kgo.Opt) (*kgo.Client, txnsession.Polled) {
	opts = append(opts, kgo.ConsumerGroup("billing"), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
	consumer, err := kgo.NewClient(append(e.Cluster.Opts(), opts...)...)
	require.NoError(e.T, err)
	e.T.Cleanup(consumer.CloseAllowingRebalance)
	fetches := consumer.PollFetches(e.Within(time.Minute))
	require.NoError(e.T, fetches.Err())
	return consumer, txnsession.PolledBy(consumer, fetches)
}

func TestGroupOfIsAcceptedOnlyIfNoRebalanceCanHappen(t *testing.T) {
	eager, blocking := kgo.Balancers(kgo.RangeBalancer()), kgo.BlockRebalanceOnPoll()
	for name, c := range map[string]struct {
		opts       []kgo.Opt
		isAccepted bool
	}{
		"the defaults":       {nil, false},
		"only eager":         {[]kgo.Opt{eager}, false},
		"only blocking":      {[]kgo.Opt{blocking}, false},
		"eager and blocking": {[]kgo.Opt{eager, blocking}, true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				e.Produce(&kgo.Record{Topic: "orders"})
				consumer, polled := pollOrders(e, c.opts...)
				session := e.Initialized("biller")
				e.Begin(session)
				err := session.SendOffsets(t.Context(), polled.Offsets, txnsession.GroupOf(consumer))
				if c.isAccepted {
					require.NoError(t, err)
				} else {
					require.ErrorContains(t, err, "call PolledBy")
				}
			})
		})
	}
}

func TestOffsetsOfRecordsThatMayBeAbortedAreRejected(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Write("tea") // in a transaction
		_, polled := pollOrders(e)
		session := e.Initialized("biller")
		e.Begin(session)
		err := session.SendOffsets(t.Context(), polled.Offsets, polled.Group)
		require.ErrorContains(t, err, "kgo.FetchIsolationLevel(kgo.ReadCommitted())")
		require.NoError(t, session.Abort(t.Context()))

		e.Begin(session)
		require.NoError(t, session.SendOffsets(t.Context(), polled.Offsets, exportedFields(polled.Group)), "as PolledBy advises")
	})
}

func TestInputWithoutTransactionsNeedsNoIsolationLevel(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		e.Produce(&kgo.Record{Topic: "orders"})
		_, polled := pollOrders(e)
		session := e.Initialized("biller")
		e.Begin(session)
		require.NoError(t, commitStreamTask(t.Context(), session, polled))
	})
}
