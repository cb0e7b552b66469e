package txntest_test

import (
	"io"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// scene is a producer in a transaction and two members of a share group. Member a has
// acquired the records: 0 to 2 of partition 0, and 0 of partition 1.
type scene struct {
	t    *testing.T
	c    *txntest.Cluster
	r    *raw
	o    owner
	v    int16 // of EndTxn
	a, b *sharer
}

// locks is longer than the transaction timeout of raw, a minute.
const locks = 2 * time.Minute

func newScene(t *testing.T, opts ...txntest.Opt) *scene {
	t.Helper()
	c := txntest.NewCluster(t, append([]txntest.Opt{
		txntest.NumBrokers(1), txntest.SeedTopics(2, "t", "out"), txntest.KIP1289(txntest.LocksExpire),
	}, opts...)...)
	for partition := range int32(2) {
		require.NoError(t, c.MoveLeader("t", partition, 0))
		require.NoError(t, c.MoveLeader("out", partition, 0))
	}
	if len(c.ListenAddrs()) > 1 {
		require.NoError(t, c.MoveCoordinator("id", 0))
	}
	groupConfigs(t, c.Opts(), "g", map[string]string{
		"share.auto.offset.reset":       "earliest",
		"share.record.lock.duration.ms": "120000",
	})
	s := &scene{t: t, c: c, r: rawOn(t, c.Opts(), 0, "id", "out"), v: 5}
	s.o = s.r.init()
	s.a, s.b = shareOn(t, c.Opts(), 0, "g", "t"), shareOn(t, c.Opts(), 0, "g", "t")
	s.a.heartbeat(s.a.epoch) // the other has joined
	s.a.epoch = s.a.heartbeat(s.a.epoch).MemberEpoch
	s.a.parts, s.b.parts = []int32{0, 1}, []int32{0, 1}
	produceTo(t, c.Opts(), "t", 0, "0", "1", "2")
	produceTo(t, c.Opts(), "t", 1, "0")
	require.ElementsMatch(t, []got{{0, 0, 0, 1}, {0, 1, 1, 1}, {0, 2, 2, 1}, {1, 0, 0, 1}}, split(s.a.fetch()))
	return s
}

// end commits or aborts, and waits for the markers.
func (s *scene) end(commit bool) {
	s.t.Helper()
	code, next := s.r.endTxnUntilDone(s.o, commit, s.v)
	require.Zero(s.t, code)
	if s.v >= 5 {
		s.o = next
	}
}

// marker sends a marker for __share_group_state as a coordinator would.
func (s *scene) marker(ran owner, commit bool) int16 {
	s.t.Helper()
	req := kmsg.NewPtrWriteTxnMarkersRequest()
	m := kmsg.NewWriteTxnMarkersRequestMarker()
	m.ProducerID, m.ProducerEpoch, m.Committed = ran.id, ran.epoch, commit
	if s.v >= 5 {
		m.ProducerEpoch++
	}
	topic := kmsg.NewWriteTxnMarkersRequestMarkerTopic()
	topic.Topic, topic.Partitions = "__share_group_state", []int32{txntest.ShareStatePartition("g")}
	m.Topics = append(m.Topics, topic)
	req.Markers = append(req.Markers, m)
	return s.r.call(req).(*kmsg.WriteTxnMarkersResponse).Markers[0].Topics[0].Partitions[0].ErrorCode
}

// isStaged reports whether a renewal is rejected because the record is staged.
func (s *scene) isStaged(offset int64) bool {
	s.t.Helper()
	code := s.a.ack(one(offset, renew))
	require.Contains(s.t, []int16{0, kerr.InvalidRecordState.Code}, code)
	return code != 0
}

// nothingStaged asserts that member a may still acknowledge all four records.
func (s *scene) nothingStaged() {
	s.t.Helper()
	resp := s.a.tryAck(s.a.next, true,
		s.a.acksOf(0, ack{0, 2, []int8{renew}}), s.a.acksOf(1, one(0, renew)))
	require.Zero(s.t, resp.ErrorCode)
	s.a.next++
	for _, topic := range resp.Topics {
		for _, p := range topic.Partitions {
			require.Zero(s.t, p.ErrorCode, "partition %d", p.Partition)
		}
	}
	require.Empty(s.t, s.b.fetch())
}

// registered returns the topics that the coordinator has in the transaction.
func (s *scene) registered() []string {
	s.t.Helper()
	var topics []string
	for _, topic := range s.r.describe().Topics {
		topics = append(topics, topic.Topic)
	}
	slices.Sort(topics)
	return topics
}

// responds reports whether a node responds to a request instead of closing the
// connection.
func responds(t *testing.T, c *txntest.Cluster, node int, req kmsg.Request) bool {
	t.Helper()
	conn := dialNode(t, c, node)
	conn.send(1, req)
	_, err := io.ReadFull(conn, make([]byte, 8))
	return err == nil
}

// bothModes runs a test in both lock modes.
func bothModes(t *testing.T, run func(t *testing.T, mode txntest.LockMode)) {
	t.Helper()
	t.Run("LocksExpire", func(t *testing.T) { run(t, txntest.LocksExpire) })
	t.Run("LocksHeld", func(t *testing.T) { run(t, txntest.LocksHeld) })
}
