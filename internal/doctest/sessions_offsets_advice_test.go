package doctest_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

// ordersMember returns a member of the group "g" that consumes "orders". The caller closes it.
func (e *env) ordersMember(opts ...kgo.Opt) *kgo.Client {
	opts = append(opts, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	consumer, err := kgo.NewClient(append(e.cluster.Opts(), opts...)...)
	require.NoError(e.t, err)
	return consumer
}

// sendOnePoll begins a transaction, and adds the offsets of one poll to it.
func (e *env) sendOnePoll(session *txnsession.Session, consumer *kgo.Client) txnsession.Polled {
	polled := txnsession.PolledBy(consumer, consumer.PollFetches(e.t.Context()))
	require.NoError(e.t, session.Begin(e.t.Context()))
	require.NoError(e.t, session.SendOffsets(e.t.Context(), polled.Offsets, polled.Group))
	return polled
}

func TestOffsetsAreAcceptedOnlyWithoutAutoCommit(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		session := e.initialized("biller")
		consumer := e.ordersMember(ifFollowed(isFollowed, []kgo.Opt{kgo.DisableAutoCommit()}, nil)...)
		defer consumer.Close()
		polled := txnsession.PolledBy(consumer, consumer.PollFetches(t.Context()))
		require.NoError(t, session.Begin(t.Context()))
		err := session.SendOffsets(t.Context(), polled.Offsets, polled.Group)
		if isFollowed {
			require.NoError(t, err)
		} else {
			require.ErrorContains(t, err, "autocommit enabled")
		}
	})
}

func TestConsumerWaitsForThePredecessorsOffsetsUntilInitialize(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		consumer := e.ordersMember(kgo.DisableAutoCommit())
		e.sendOnePoll(e.initialized("biller"), consumer)
		consumer.Close()

		if isFollowed {
			e.initialized("biller")
		}
		successor := e.ordersMember(kgo.DisableAutoCommit())
		defer successor.Close()
		require.Equal(t, ifFollowed(isFollowed, "tea", ""), e.polledValues(successor))
	})
}

func TestOnlyRewindRepeatsAnAbortedPoll(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		session := e.initialized("biller")
		consumer := e.ordersMember(kgo.DisableAutoCommit())
		defer consumer.Close()
		polled := e.sendOnePoll(session, consumer)
		require.NoError(t, session.Abort(t.Context()))
		if isFollowed {
			polled.Rewind()
		}
		require.Equal(t, ifFollowed(isFollowed, "tea", ""), e.polledValues(consumer))
	})
}

func TestOffsetsThatAreSentOnceSurviveADelayedCopy(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		ctx := e.timeout(time.Minute)
		network := faultnet.New(faultnet.WithDialer(testkit.DialerOf(t, e.cluster.Opts())))
		defer network.Close()
		nc, err := e.cluster.NewClient(kgo.Dialer(network.Dial))
		require.NoError(t, err)
		defer nc.Close()
		session := (&env{t, e.cluster, nc}).initialized("biller")
		defer session.Close(ctx)
		require.NoError(t, session.Begin(ctx))

		delayed := network.Inject(faultnet.Fault{Key: int16(kmsg.TxnOffsetCommit), Node: faultnet.Any, Action: faultnet.CutLate, Times: 1})
		for _, offset := range ifFollowed(isFollowed, []int64{2}, []int64{1, 2}) {
			offsets := map[string]map[int32]kgo.EpochOffset{"orders": {0: {Epoch: -1, Offset: offset}}}
			require.NoError(t, session.SendOffsets(ctx, offsets, txnsession.Unfenced("g")))
		}
		require.NoError(t, delayed.Deliver(ctx))
		require.NoError(t, session.Commit(ctx))

		time.Sleep(time.Second) // the bubble's clock
		committed, err := kadm.NewClient(e.nc.KgoClient()).FetchOffsets(ctx, "g")
		require.NoError(t, err)
		require.EqualValues(t, ifFollowed(isFollowed, 2, 1), committed["orders"][0].At)
	})
}

func TestGroupOnTransactionalInputKeepsALagOfOne(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		e.write("tea")
		session := e.initialized("biller")
		consumer := e.ordersMember(kgo.DisableAutoCommit())
		defer consumer.Close()
		polled := e.sendOnePoll(session, consumer)
		require.NoError(t, session.Commit(t.Context()))
		require.Empty(t, e.polledValues(consumer))
		ends, err := kadm.NewClient(e.nc.KgoClient()).ListEndOffsets(t.Context(), "orders")
		require.NoError(t, err)
		require.Equal(t, polled.Offsets["orders"][0].Offset+1, ends["orders"][0].Offset)
	})
}
