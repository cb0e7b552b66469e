package txntest_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txntest"
)

// lossy is a client without the repair, whose first transaction has lost the markers of topic "t" and group "g".
type lossy struct {
	*testing.T
	c  *txntest.Cluster
	cl *kgo.Client
	id string
}

func newLossy(t *testing.T, c *txntest.Cluster, id string) lossy {
	t.Helper()
	return lossy{t, c, kgoClient(t, c, kgo.TransactionalID(id), kgo.DefaultProduceTopic("t"), kgo.RecordPartitioner(kgo.ManualPartitioner())), id}
}

func loseMarkers(t *testing.T, commit bool) lossy {
	t.Helper()
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))
	l := newLossy(t, c, "id")
	l.begin("first")
	require.NoError(t, l.sendOffset(10))

	restoreGroup := c.TakeGroupOffline("g")
	restore, err := c.TakeOffline("t", 0)
	require.NoError(t, err)
	require.EqualValues(t, -1, l.topic().Partitions[0].Leader)
	require.NoError(t, l.cl.EndTransaction(ctxOf(t), kgo.TransactionEndTry(commit)))
	restore()
	restoreGroup()
	require.EqualValues(t, 2, l.topic().Partitions[0].LeaderEpoch)
	return l
}

func (l lossy) topic() kadm.TopicDetail {
	l.Helper()
	topics, err := kadm.NewClient(kgoClient(l.T, l.c)).ListTopics(ctxOf(l.T), "t")
	require.NoError(l, err)
	return topics["t"]
}

func (l lossy) identity() (int64, int16) {
	l.Helper()
	id, epoch, err := l.cl.ProducerID(ctxOf(l.T))
	require.NoError(l, err)
	return id, epoch
}

func (l lossy) begin(value string) {
	l.Helper()
	require.NoError(l, l.cl.BeginTransaction())
	require.NoError(l, l.cl.ProduceSync(ctxOf(l.T), kgo.StringRecord(value)).FirstErr())
}

func (l lossy) sendOffset(offset int64) error {
	l.Helper()
	id, epoch := l.identity()
	return l.sendOffsetAs(id, epoch, offset)
}

func (l lossy) sendOffsetAs(id int64, epoch int16, offset int64) error {
	l.Helper()
	req := kmsg.NewPtrTxnOffsetCommitRequest()
	req.TransactionalID, req.Group, req.ProducerID, req.ProducerEpoch = l.id, "g", id, epoch
	req.Topics = []kmsg.TxnOffsetCommitRequestTopic{{Topic: "t", TopicID: l.topic().ID, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: offset}}}}
	resp, err := req.RequestWith(ctxOf(l.T), l.cl)
	require.NoError(l, err)
	return kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode)
}

func (l lossy) addGroup() {
	l.Helper()
	req := kmsg.NewPtrAddOffsetsToTxnRequest()
	req.TransactionalID, req.Group = l.id, "g"
	req.ProducerID, req.ProducerEpoch = l.identity()
	_, err := req.RequestWith(ctxOf(l.T), l.cl)
	require.NoError(l, err)
}

func (l lossy) visible() []string {
	l.Helper()
	recs, err := l.c.ReadCommitted(ctxOf(l.T), "t")
	require.NoError(l, err)
	return testkit.Values(recs)
}

func (l lossy) open() (open []kadm.DescribedProducer) {
	l.Helper()
	all, err := kadm.NewClient(l.cl).DescribeProducers(ctxOf(l.T), kadm.TopicsSet{"t": {0: {}}})
	require.NoError(l, err)
	all.EachProducer(func(p kadm.DescribedProducer) { open = append(open, p) })
	return open
}

// offset returns the group's stable offset.
func (l lossy) offset() (int64, error) {
	l.Helper()
	req := kmsg.NewPtrOffsetFetchRequest()
	req.RequireStable = true
	req.Groups = []kmsg.OffsetFetchRequestGroup{{Group: "g", MemberEpoch: -1, Topics: []kmsg.OffsetFetchRequestGroupTopic{{Topic: "t", TopicID: l.topic().ID, Partitions: []int32{0}}}}}
	resp, err := req.RequestWith(ctxOf(l.T), l.cl.Broker(0))
	require.NoError(l, err)
	p := resp.Groups[0].Topics[0].Partitions[0]
	return p.Offset, kerr.ErrorForCode(p.ErrorCode)
}

// The same cases were observed on Kafka 4.4.0.
func TestNextMarkerDecidesATransactionThatLostItsOwn(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		first, second bool
		visible       []string
		offset        int64
	}{
		"commit, commit": {true, true, []string{"first", "second"}, 10},
		"commit, abort":  {true, false, nil, -1},
		"abort, commit":  {false, true, []string{"first", "second"}, 10},
		"abort, abort":   {false, false, nil, -1},
	} {
		t.Run(name, func(t *testing.T) {
			l := loseMarkers(t, c.first)
			require.Empty(t, l.visible())
			_, err := l.offset()
			require.ErrorIs(t, err, kerr.UnstableOffsetCommit)

			l.begin("second")
			open := l.open()
			require.Len(t, open, 1)
			require.Zero(t, open[0].CurrentTxnStartOffset, "both are one transaction to the partition")
			l.addGroup()
			require.NoError(t, l.cl.EndTransaction(ctxOf(t), kgo.TransactionEndTry(c.second)))

			require.ElementsMatch(t, c.visible, l.visible())
			require.Empty(t, l.open())
			offset, err := l.offset()
			require.NoError(t, err)
			require.Equal(t, c.offset, offset)
		})
	}
}

func TestWriteTxnMarkersSuppliesALostMarker(t *testing.T) {
	t.Parallel()
	l := loseMarkers(t, true)
	open := l.open()
	require.Len(t, open, 1)
	req := kmsg.NewPtrWriteTxnMarkersRequest()
	req.Markers = []kmsg.WriteTxnMarkersRequestMarker{{
		ProducerID: open[0].ProducerID, ProducerEpoch: open[0].ProducerEpoch, Committed: true,
		Topics: []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: "t", Partitions: []int32{0}}},
	}}
	_, err := req.RequestWith(ctxOf(t), l.cl.Broker(0))
	require.NoError(t, err)
	l.begin("second")
	require.NoError(t, l.cl.EndTransaction(ctxOf(t), kgo.TryAbort))
	require.Equal(t, []string{"first"}, l.visible())

	_, err = l.c.TakeOffline("t", 1)
	require.ErrorContains(t, err, "does not exist")
}

// The leader verifies no write of a transaction that is open in its partition, as on Kafka 4.4.0.
func TestLeaderAcceptsTheRestOfATransactionThatLostItsMarker(t *testing.T) {
	t.Parallel()
	for _, commit := range []bool{true, false} {
		t.Run(fmt.Sprint("commit=", commit), func(t *testing.T) {
			c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(2, "t"))
			l := newLossy(t, c, "id")
			l.begin("first")
			id, epoch := l.identity()
			require.NoError(t, l.sendOffset(10))
			restoreGroup := c.TakeGroupOffline("g")
			restore, err := c.TakeOffline("t", 0)
			require.NoError(t, err)
			c.Advance(time.Hour)
			restore()
			restoreGroup()

			late, err := l.cl.ProduceSync(ctxOf(t), kgo.StringRecord("late")).First()
			require.NoError(t, err)
			require.EqualValues(t, 2, late.Offset)
			require.NoError(t, l.sendOffset(20))
			require.EqualValues(t, 1, l.open()[0].LastSequence)
			require.Empty(t, l.visible())
			require.ErrorIs(t, l.cl.ProduceSync(ctxOf(t), &kgo.Record{Partition: 1}).FirstErr(), kerr.InvalidProducerEpoch, "it was not open there")

			next := newLossy(t, c, "id")
			next.begin("next")
			next.addGroup()
			require.NoError(t, next.cl.EndTransaction(ctxOf(t), kgo.TransactionEndTry(commit)))
			offset, err := next.offset()
			require.NoError(t, err)
			if commit {
				require.Equal(t, []string{"first", "late", "next"}, next.visible())
				require.EqualValues(t, 20, offset)
			} else {
				require.Empty(t, next.visible())
				require.EqualValues(t, -1, offset)
			}
			require.ErrorIs(t, next.sendOffsetAs(id, epoch, 30), kerr.InvalidProducerEpoch, "it has ended")
		})
	}
}

func TestLeaderRecognizesARetriedBatchOfATransactionThatLostItsMarker(t *testing.T) {
	t.Parallel()
	c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))
	l := newLossy(t, c, "id")
	l.begin("first")
	restore, err := c.TakeOffline("t", 0)
	require.NoError(t, err)
	c.Advance(time.Hour)
	restore()

	cut := c.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.CutAfter})
	late, err := l.cl.ProduceSync(ctxOf(t), kgo.StringRecord("late")).First()
	require.NoError(t, err)
	require.Equal(t, 1, cut.Hits())
	require.EqualValues(t, 2, late.Offset)
}

func TestLatestOfTheOffsetsWithLostMarkersIsCommitted(t *testing.T) {
	t.Parallel()
	for _, order := range [][]int{{0, 1}, {1, 0}} {
		c := txntest.NewCluster(t, txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))
		var producers []lossy
		for i := range 2 {
			id := fmt.Sprint("id", i)
			l := newLossy(t, c, id)
			l.begin("value")
			require.NoError(t, l.sendOffset(int64(10+i)))
			restore := c.TakeGroupOffline("g")
			require.NoError(t, l.cl.EndTransaction(ctxOf(t), kgo.TryCommit))
			restore()
			producers = append(producers, l)
		}
		for _, i := range order {
			producers[i].begin("value")
			producers[i].addGroup()
			require.NoError(t, producers[i].cl.EndTransaction(ctxOf(t), kgo.TryCommit))
		}
		offset, err := producers[0].offset()
		require.NoError(t, err)
		require.EqualValues(t, 11, offset, "repaired in the order %v", order)
	}
}
