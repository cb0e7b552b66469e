package txntest_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/ktxn/ktxn/txntest"
)

// The groups "Aa" and "BB" have one hash code, and so share this partition of __consumer_offsets.
const sharedPartition = 12

var offsetsTopic = txntest.SeedTopics(50, "__consumer_offsets")

// offsetWriter is a client from before TV2 that commits offsets of topic "t".
type offsetWriter struct {
	*testing.T
	owner

	cl *kgo.Client
}

func newOffsetWriter(t *testing.T, c *txntest.Cluster) offsetWriter {
	t.Helper()
	w := offsetWriter{T: t, cl: kgoClient(t, c, kgo.TransactionalID("id"), kgo.MaxVersions(kversion.V3_7_0()))}
	var err error
	w.id, w.epoch, err = w.cl.ProducerID(ctxOf(t))
	require.NoError(t, err)
	return w
}

func (w offsetWriter) send(group string, offset int64) {
	w.Helper()
	add := kmsg.AddOffsetsToTxnRequest{TransactionalID: "id", Group: group, ProducerID: w.id, ProducerEpoch: w.epoch}
	_, err := add.RequestWith(ctxOf(w.T), w.cl)
	require.NoError(w, err)
	req := kmsg.TxnOffsetCommitRequest{TransactionalID: "id", Group: group, ProducerID: w.id, ProducerEpoch: w.epoch, Generation: -1}
	req.Topics = []kmsg.TxnOffsetCommitRequestTopic{{Topic: "t", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: offset}}}}
	resp, err := req.RequestWith(ctxOf(w.T), w.cl)
	require.NoError(w, err)
	require.Zero(w, resp.Topics[0].Partitions[0].ErrorCode)
}

func (w offsetWriter) end(commit bool) {
	w.Helper()
	req := kmsg.EndTxnRequest{TransactionalID: "id", ProducerID: w.id, ProducerEpoch: w.epoch, Commit: commit}
	resp, err := req.RequestWith(ctxOf(w.T), w.cl)
	require.NoError(w, err)
	require.Zero(w, resp.ErrorCode)
}

func (w offsetWriter) offset(group string) int64 {
	w.Helper()
	offsets, _ := kadm.NewClient(w.cl).FetchOffsets(ctxOf(w.T), group) // fails if the group has never committed
	if o, ok := offsets.Lookup("t", 0); ok {
		return o.At
	}
	return -1
}

func (w offsetWriter) isOpen() bool {
	w.Helper()
	all, err := kadm.NewClient(w.cl).DescribeProducers(ctxOf(w.T), kadm.TopicsSet{"__consumer_offsets": {sharedPartition: {}}})
	require.NoError(w, err)
	p, ok := all["__consumer_offsets"].Partitions[sharedPartition].ActiveProducers[w.id]
	require.True(w, ok)
	return p.CurrentTxnStartOffset >= 0
}

func writeOffsetsMarker(t *testing.T, cl *kgo.Client, o owner, commit bool) error {
	t.Helper()
	req := kmsg.WriteTxnMarkersRequest{Markers: []kmsg.WriteTxnMarkersRequestMarker{{
		ProducerID: o.id, ProducerEpoch: o.epoch, Committed: commit,
		Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: "__consumer_offsets", Partitions: []int32{sharedPartition}}},
	}}}
	resp, err := req.RequestWith(ctxOf(t), cl.Broker(0))
	require.NoError(t, err)
	return kerr.ErrorForCode(resp.Markers[0].Topics[0].Partitions[0].ErrorCode)
}

func TestMarkerDecidesTheLiveOffsetsOfItsPartition(t *testing.T) {
	t.Parallel()
	for commit, want := range map[bool][]int64{true: {10, 20, -1}, false: {-1, -1, 30}} {
		w := newOffsetWriter(t, oneNode(t, offsetsTopic))
		w.send("Aa", 10)
		w.send("BB", 20)
		w.send("elsewhere", 30)
		require.ErrorIs(t, writeOffsetsMarker(t, w.cl, w.plus(-1), commit), kerr.InvalidProducerEpoch)
		require.True(t, w.isOpen())
		require.NoError(t, writeOffsetsMarker(t, w.cl, w.owner, commit))
		require.False(t, w.isOpen())
		w.end(!commit)
		require.Equal(t, want, []int64{w.offset("Aa"), w.offset("BB"), w.offset("elsewhere")})

		listed, err := kadm.NewClient(w.cl).ListTransactions(ctxOf(t), nil, nil)
		require.NoError(t, err)
		require.Equal(t, []string{"id"}, listed.TransactionalIDs())
		require.Equal(t, w.epoch, describeID(t, w.cl).ProducerEpoch, "an older EndTxn does not bump the epoch")
	}
}

func describeID(t *testing.T, cl *kgo.Client) kadm.DescribedTransaction {
	t.Helper()
	described, err := kadm.NewClient(cl).DescribeTransactions(ctxOf(t), "id")
	require.NoError(t, err)
	return described["id"]
}

func TestMarkerOfAnotherGroupDecidesOffsetsThatLostTheirs(t *testing.T) {
	t.Parallel()
	for commit, want := range map[bool]int64{true: 10, false: -1} {
		c := oneNode(t, offsetsTopic)
		w := newOffsetWriter(t, c)
		w.send("Aa", 10)
		restore := c.TakeGroupOffline("BB")
		w.end(!commit)
		restore()
		require.True(t, w.isOpen())
		w.send("BB", 20)
		w.end(commit)
		require.False(t, w.isOpen())
		require.Equal(t, want, w.offset("Aa"))
	}
}

func TestLeaderOfTheOffsetsCoordinatesTheGroup(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, offsetsTopic, txntest.SeedTopics(2, "t"))
	w := newOffsetWriter(t, c)
	for node := range int32(3) {
		require.NoError(t, c.MoveLeader("__consumer_offsets", sharedPartition, node))
		w.send("Aa", 10)
		w.end(true)
		w.send("Aa", 20)
		req := kmsg.OffsetFetchRequest{RequireStable: true, Groups: []kmsg.OffsetFetchRequestGroup{{
			Group: "Aa", MemberEpoch: -1, Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: "t", Partitions: []int32{0, 1}}},
		}}}
		resp, err := req.RequestWith(ctxOf(t), w.cl.Broker(int(node)))
		require.NoError(t, err)
		require.Equal(t, kerr.UnstableOffsetCommit.Code, resp.Groups[0].Topics[0].Partitions[0].ErrorCode)
		require.Zero(t, resp.Groups[0].Topics[0].Partitions[1].ErrorCode)
		resp, err = req.RequestWith(ctxOf(t), w.cl.Broker(int(node+1)%3))
		require.NoError(t, err)
		require.Equal(t, kerr.NotCoordinator.Code, resp.Groups[0].ErrorCode)
	}
}

func TestWriteTxnMarkersAcceptsAlterOnTheCluster(t *testing.T) {
	t.Parallel()
	alter := kfake.ACL{Resource: kmsg.ACLResourceTypeCluster, Name: "kafka-cluster", Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: kmsg.ACLOperationAlter, Allow: true}
	c := oneNode(t, offsetsTopic, txntest.Superuser("PLAIN", "admin", "p"),
		txntest.KfakeOpts(kfake.EnableACLs(), kfake.User("PLAIN", "operator", "p", alter), kfake.User("PLAIN", "guest", "p")))
	as := func(user string) *kgo.Client {
		cl, err := kgo.NewClient(kgo.SeedBrokers(c.ListenAddrs()...), kgo.SASL(plain.Auth{User: user, Pass: "p"}.AsMechanism()))
		require.NoError(t, err)
		t.Cleanup(cl.Close)
		return cl
	}
	w := newOffsetWriter(t, c)
	w.send("Aa", 10)
	require.ErrorIs(t, writeOffsetsMarker(t, as("guest"), w.owner, true), kerr.ClusterAuthorizationFailed)
	require.True(t, w.isOpen())
	require.NoError(t, writeOffsetsMarker(t, as("operator"), w.owner, true))
	require.False(t, w.isOpen())
}

func TestMarkerWaitsForMinInSyncReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(2))
		cl := kgoClient(t, c, kgo.TransactionalID("id"), kgo.DefaultProduceTopic("t"))
		admin := kadm.NewClient(cl)
		_, err := admin.CreateTopic(t.Context(), 1, 2, map[string]*string{"min.insync.replicas": new("2")}, "t")
		require.NoError(t, err)
		assigned, err := admin.AlterPartitionAssignments(t.Context(), kadm.AlterPartitionAssignmentsReq{"t": {0: {0, 1}}})
		require.NoError(t, err)
		require.NoError(t, assigned.Error())
		require.NoError(t, cl.BeginTransaction())
		require.NoError(t, cl.ProduceSync(t.Context(), kgo.StringRecord("first")).FirstErr())

		require.NoError(t, c.KillNode(1))
		require.NoError(t, cl.EndTransaction(t.Context(), kgo.TryCommit))
		c.Advance(time.Hour)
		require.Equal(t, "PrepareCommit", describeID(t, cl).State)
		topics, err := kadm.NewClient(kgoClient(t, c)).ListTopics(t.Context(), "t")
		require.NoError(t, err)
		require.Equal(t, []int32{0}, topics["t"].Partitions[0].ISR)
		late := kgoClient(t, c, kgo.DefaultProduceTopic("t"), kgo.DisableIdempotentWrite(), kgo.RecordRetries(1))
		require.ErrorIs(t, late.ProduceSync(t.Context(), kgo.StringRecord("late")).FirstErr(), kerr.NotEnoughReplicas)

		require.NoError(t, c.RestartNode(1))
		c.Advance(time.Second)
		require.Equal(t, "CompleteCommit", describeID(t, cl).State)
		require.Equal(t, []string{"first"}, committed(t, c))
	})
}
