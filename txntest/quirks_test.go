package txntest_test

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// These tests cover where kfake differs from Kafka. Each runs against bare
// kfake and through the proxy, which corrects the difference. Once kfake
// matches Kafka, the test fails and the workaround can be removed.

// both runs a test on kfake alone and behind the proxy.
func both(t *testing.T, run func(t *testing.T, r *raw, move func(node int32), proxied bool)) {
	t.Helper()
	t.Run("kfake", func(t *testing.T) {
		k, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
		require.NoError(t, err)
		defer k.Close()
		r := rawOn(t, []kgo.Opt{kgo.SeedBrokers(k.ListenAddrs()...)}, 0, "id", "t")
		run(t, r, func(node int32) { require.NoError(t, k.MoveTopicPartition("t", 0, node)) }, false)
	})
	t.Run("proxy", func(t *testing.T) {
		c := oneNode(t)
		run(t, newRaw(t, c, "id"), func(node int32) { require.NoError(t, c.MoveLeader("t", 0, node)) }, true)
	})
}

// pick returns the expected value: correct through the proxy, quirk on bare kfake.
func pick[T any](proxied bool, correct, quirk T) T {
	if proxied {
		return correct
	}
	return quirk
}

// A consumer that requests that epoch's end offset gets none, and rereads the
// partition from the start.
func TestKfakeForgetsTheLastLeadersEpoch(t *testing.T) {
	t.Parallel()
	both(t, func(t *testing.T, r *raw, move func(int32), proxied bool) {
		o := r.init()
		r.work(o, 0, "x", 5)
		move(0)
		req := kmsg.NewPtrOffsetForLeaderEpochRequest()
		req.ReplicaID = -1
		topic := kmsg.NewOffsetForLeaderEpochRequestTopic()
		topic.Topic = "t"
		p := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
		p.CurrentLeaderEpoch, p.LeaderEpoch = 1, 0
		topic.Partitions = append(topic.Partitions, p)
		req.Topics = append(req.Topics, topic)
		got := r.call(req).(*kmsg.OffsetForLeaderEpochResponse).Topics[0].Partitions[0]
		require.Zero(t, got.ErrorCode)
		require.EqualValues(t, pick(proxied, 1, -1), got.EndOffset)
		require.EqualValues(t, pick(proxied, 0, -1), got.LeaderEpoch)
	})
}

// This would let a zombie fence the owner.
func TestKfakeLetsZombiesRecover(t *testing.T) {
	t.Parallel()
	both(t, func(t *testing.T, r *raw, _ func(int32), proxied bool) {
		o := r.init()
		r.init()
		require.Equal(t, pick(proxied, kerr.ProducerFenced.Code, 0), r.tryInit(o).ErrorCode)
	})
}

// kfake begins a transaction before checking the batch's epoch.
func TestKfakeBeginsTransactionsForZombies(t *testing.T) {
	t.Parallel()
	both(t, func(t *testing.T, r *raw, _ func(int32), proxied bool) {
		o := r.init()
		r.init()
		require.Equal(t, kerr.InvalidProducerEpoch.Code, r.produce(o, 0, "x", 12))
		require.Equal(t, pick(proxied, "Empty", "Ongoing"), r.describe().State)
	})
}

func TestKfakeTakesOverLaterEpochs(t *testing.T) {
	t.Parallel()
	both(t, func(t *testing.T, r *raw, _ func(int32), proxied bool) {
		o := r.init()
		require.Equal(t, pick(proxied, kerr.InvalidProducerEpoch.Code, 0), r.produce(o.plus(5), 0, "x", 12))
		require.EqualValues(t, pick(proxied, 0, 5), r.describe().ProducerEpoch)
	})
}

// kfake treats a commit without a transaction as a retry of the last one, and
// accepts an abort from a fenced owner.
func TestKfakeMistakesEndTxn(t *testing.T) {
	t.Parallel()
	both(t, func(t *testing.T, r *raw, _ func(int32), proxied bool) {
		o := r.init()
		r.work(o, 0, "x", 5)
		r.endTxn(o, true, 5)
		code, _ := r.endTxn(o.plus(1), true, 5)
		require.Equal(t, pick(proxied, kerr.InvalidTxnState.Code, 0), code)
		o = r.init()
		r.work(o, 0, "y", 5)
		r.init()
		code, _ = r.endTxn(o, false, 5)
		require.Equal(t, pick(proxied, kerr.ProducerFenced.Code, 0), code)
	})
}

func TestKfakeAcceptsForeignProducerIDs(t *testing.T) {
	t.Parallel()
	both(t, func(t *testing.T, r *raw, _ func(int32), proxied bool) {
		o := r.init()
		r.work(o, 0, "x", 5)
		other := *r
		other.id = "other"
		code, _ := other.endTxn(o, true, 5)
		require.Equal(t, pick(proxied, kerr.InvalidProducerIDMapping.Code, 0), code)
	})
}

// kfake also has only two transaction states.
func TestKfakeKeepsTheFirstTimeout(t *testing.T) {
	t.Parallel()
	both(t, func(t *testing.T, r *raw, _ func(int32), proxied bool) {
		r.init()
		r.timeout /= 2
		r.init()
		require.EqualValues(t, pick(proxied, 30_000, 60_000), r.describe().TimeoutMillis)
		o := r.init()
		r.work(o, 0, "x", 5)
		r.endTxn(o, true, 5)
		require.Equal(t, pick(proxied, "CompleteCommit", "Empty"), r.describe().State)
	})
}

// Kafka responds to InitProducerId with CONCURRENT_TRANSACTIONS first.
func TestKfakeAbortsInline(t *testing.T) {
	t.Parallel()
	both(t, func(t *testing.T, r *raw, _ func(int32), proxied bool) {
		r.work(r.init(), 0, "x", 5)
		require.Equal(t, pick(proxied, kerr.ConcurrentTransactions.Code, 0), r.tryInit().ErrorCode)
	})
}

func TestKfakeCodeForUnregisteredPartitions(t *testing.T) {
	t.Parallel()
	both(t, func(t *testing.T, r *raw, _ func(int32), proxied bool) {
		o := r.init()
		require.Equal(t, pick(proxied, kerr.TransactionAbortable.Code, kerr.InvalidTxnState.Code), r.produce(o, 0, "x", 11))
	})
}

// kfake would panic.
func TestJoinGroupWithOneProtocolTwice(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(1))
	req := kmsg.NewPtrJoinGroupRequest()
	req.Group, req.ProtocolType, req.SessionTimeoutMillis, req.RebalanceTimeoutMillis = "g", "consumer", 10_000, 10_000
	for _, metadata := range []string{"first", "second"} {
		p := kmsg.NewJoinGroupRequestProtocol()
		p.Name, p.Metadata = "range", []byte(metadata)
		req.Protocols = append(req.Protocols, p)
	}
	resp := newRaw(t, c, "").call(capped{req, 3}).(*kmsg.JoinGroupResponse)
	require.Zero(t, resp.ErrorCode)
	require.Equal(t, "range", *resp.Protocol)
	require.Len(t, resp.Members, 1)
	require.Equal(t, "first", string(resp.Members[0].ProtocolMetadata))
}
