package e2e_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/txnsession"
)

// The replicas of three partitions. The first of each is its leader.
var (
	replicated   = [][]int32{{1, 2, 3}, {2, 3, 1}, {3, 1, 2}}
	unreplicated = [][]int32{{1}, {2}, {3}}
)

// wide is a session whose transactions write to three partitions, each led by another node.
type wide struct {
	*kit
	id    string // the transactional ID, and the group
	s     *txnsession.Session
	p     *producer.Producer
	other *kgo.Client
}

// newWide creates the topic. Call start next.
func newWide(t *testing.T, c *kafkatest.Cluster, replicas [][]int32) *wide {
	t.Helper()
	w := &wide{kit: &kit{testkit.New(t, c.Seeds(), kafkatest.UniqueID(t))}, id: kafkatest.UniqueID(t)}
	w.Kafka = c
	w.other = w.Kgo()
	topic := kmsg.CreateTopicsRequestTopic{Topic: w.Topic, NumPartitions: -1, ReplicationFactor: -1}
	for i, nodes := range replicas {
		topic.ReplicaAssignment = append(topic.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(i), Replicas: nodes})
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = append(req.Topics, topic)
	resp, err := req.RequestWith(w.Ctx(), w.other)
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(resp.Topics[0].ErrorCode))
	w.awaitLeaders([]int32{1, 2, 3}, 1, 2, 3)
	require.Zero(t, w.end(0)+w.end(1)+w.end(2))
	return w
}

// start takes over the transactional ID with a new client.
func (w *wide) start(opts ...txnsession.Opt) {
	w.Helper()
	w.s = w.Session(w.Client(), w.id, append([]txnsession.Opt{txnsession.TransactionTimeout(10 * time.Minute)}, opts...)...)
	require.NoError(w, w.s.Initialize(w.Ctx()))
	w.p = w.producer(w.s)
}

// begin begins a transaction that writes value to each partition in the background.
func (w *wide) begin(value string) <-chan error {
	w.Helper()
	ctx, p, written := w.Ctx(), w.p, make(chan error, 1)
	require.NoError(w, w.s.Begin(ctx))
	go func() { written <- p.ProduceSync(ctx, record(0, value), record(1, value), record(2, value)).FirstErr() }()
	return written
}

// untilRegistered calls open, which begins a transaction, until one sends a registration. It aborts the others. A
// session sends none if the leaders or the coordinator take half a second to respond, as on a busy machine.
func (w *wide) untilRegistered(open func()) {
	w.Helper()
	for ctx := w.Ctx(); ctx.Err() == nil; { // long enough for the backoff after two such transactions
		before := w.Requests(kmsg.AddPartitionsToTxn)
		if open(); w.Requests(kmsg.AddPartitionsToTxn) > before {
			return
		}
		w.Log("the transaction has registered no partition")
		w.abort()
	}
	w.Fatal("no transaction has registered its partitions")
}

// write begins a transaction that registers its partitions, and waits for its records.
func (w *wide) write(value string) {
	w.Helper()
	w.untilRegistered(func() { require.NoError(w, <-w.begin(value)) })
}

// register is like write, but returns when the coordinator has served the client's first registration. No leader
// gets a record before resume, which returns the first error of the writes.
func (w *wide) register(value string) (resume func() error) {
	w.Helper()
	w.untilRegistered(func() {
		held := w.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: faultnet.Any, Action: faultnet.DelayRequest, Times: faultnet.Forever})
		written := w.begin(value)
		resume = func() error {
			held.Remove()
			return <-written
		}
		require.NoError(w, held.WaitHits(w.Ctx(), 1))
		if w.Requests(kmsg.AddPartitionsToTxn) == 0 {
			held.Remove() // the abort waits for the responses
		}
	})
	w.awaitf(func() bool {
		txn := w.describe(w.id)
		return txn.State == "Ongoing" || txn.Epoch > w.s.ProducerEpoch() // it has already timed out
	}, "the registration opens the transaction")
	return resume
}

func (w *wide) abort() {
	w.Helper()
	require.NoError(w, w.s.Abort(w.Ctx()))
	w.awaitState("CompleteAbort")
}

// commit commits the open transaction with an offset, and verifies the offset.
func (w *wide) commit() {
	w.Helper()
	offset := int64(w.s.ProducerEpoch())
	require.NoError(w, w.s.SendOffsets(w.Ctx(), map[string]map[int32]kgo.EpochOffset{w.Topic: {0: {Epoch: -1, Offset: offset}}}, txnsession.Unfenced(w.id)))
	require.NoError(w, w.s.Commit(w.Ctx()))
	w.awaitState("CompleteCommit")
	got, err := readback.GroupOffset(w.Ctx(), w.other, w.id, w.Topic)
	require.NoError(w, err)
	require.Equal(w, offset, got)
}

// requireCommitted asserts that no transaction stays open, and that each partition has exactly the values.
func (w *wide) requireCommitted(values ...string) {
	w.Helper()
	require.NoError(w, readback.AwaitEnded(w.Ctx(), w.Kafka.Opts(), w.Topic))
	require.Equal(w, slices.Concat(values, values, values), testkit.Values(w.Visible()))
}

func (w *wide) awaitState(state string) {
	w.Helper()
	w.awaitf(func() bool { return w.describe(w.id).State == state }, "the state is %s", state)
}

// awaitLeaders waits until the nodes report these leaders, in partition order.
func (w *wide) awaitLeaders(leaders []int32, nodes ...int) {
	w.Helper()
	for _, node := range nodes {
		w.awaitf(func() bool {
			req := kmsg.NewPtrMetadataRequest()
			req.Topics = []kmsg.MetadataRequestTopic{{Topic: &w.Topic}}
			resp, err := req.RequestWith(w.Ctx(), w.other.SeedBrokers()[node-1])
			if err != nil {
				return false
			}
			got := make([]int32, len(leaders))
			for _, p := range resp.Topics[0].Partitions {
				got[p.Partition] = p.Leader
			}
			return slices.Equal(leaders, got)
		}, "node %d reports the leaders %v", node, leaders)
	}
}

// end returns a partition's end offset, once its leader serves it.
func (w *wide) end(partition int32) (offset int64) {
	w.Helper()
	w.awaitf(func() bool {
		req := request.ListOffsets(request.Latest, request.ReadUncommitted, request.Topic{Name: w.Topic, Partitions: []int32{partition}})
		resp, err := req.RequestWith(w.Ctx(), w.other.SeedBrokers()[partition])
		if err != nil {
			return false
		}
		offset = resp.Topics[0].Partitions[0].Offset
		return resp.Topics[0].Partitions[0].ErrorCode == 0
	}, "partition %d is served", partition)
	return offset
}

func (w *wide) awaitf(holds func() bool, format string, args ...any) {
	w.Helper()
	for ctx := w.Ctx(); !holds(); <-time.After(50 * time.Millisecond) {
		require.NoErrorf(w, ctx.Err(), "waiting until "+format, args...)
	}
}
