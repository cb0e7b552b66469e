package e2e_test

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
)

// The cases take turns on one cluster. Node 3, which leads partition 2, is the one that fails.
func TestWideTransactionsOnFailingNodes(t *testing.T) {
	kafkatest.Needs(t, kafkatest.TV2)
	spec := kafkatest.ThreeNodes()
	spec.Overrides = "transaction.state.log.num.partitions=1\noffsets.topic.num.partitions=1"
	c := kafkatest.Own(t, spec)
	for _, test := range []struct {
		name string
		run  func(*testing.T, *kafkatest.Cluster)
	}{
		{"exhausted epochs", wideAtTheLastEpoch},
		{"lost marker", wideAbortAfterALostMarker},
		{"leaderless partition", wideWithALeaderlessPartition},
		{"coordinator failover", wideAcrossAFailover},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(t, c) })
	}
}

func wideAtTheLastEpoch(t *testing.T, c *kafkatest.Cluster) {
	lastEpoch := int16(math.MaxInt16 - 1)
	if kafkatest.Latest().Has(kafkatest.AbortMaySkipEpoch) {
		lastEpoch--
	}
	w := newWide(t, c, replicated)
	producerID := int64(1_000_000)
	for _, end := range []func(){w.commit, w.abort} {
		w.untilRegistered(func() {
			producerID++
			w.id = kafkatest.UniqueID(t)
			w.storeIdentity(producerID, lastEpoch-1)
			w.start()
			require.NoError(t, <-w.begin("last"))
		})
		require.Equal(t, lastEpoch, w.s.ProducerEpoch())
		end()
		w.write("next")
		require.NotEqual(t, producerID, w.s.ProducerID())
		w.commit()
	}
	w.requireCommitted("last", "next", "next")
}

// storeIdentity appends the ID's state to the transaction log, and has another coordinator load it. Reaching
// the last epoch by requests would take minutes.
func (w *wide) storeIdentity(producerID int64, epoch int16) {
	w.Helper()
	key := kmsg.TxnMetadataKey{TransactionalID: w.id}
	value := kmsg.TxnMetadataValue{ProducerID: producerID, ProducerEpoch: epoch, TimeoutMillis: 60_000, LastUpdateTimestamp: time.Now().UnixMilli(), StartTimestamp: -1}
	cl := w.Kgo(kgo.ClientID("__admin_client")) // brokers let no other client ID write to an internal topic
	require.NoError(w, cl.ProduceSync(w.Ctx(), &kgo.Record{Topic: "__transaction_state", Key: key.AppendTo(nil), Value: value.AppendTo(nil)}).FirstErr())
	node, err := w.Kafka.CoordinatorOf(w.Ctx(), w.id)
	require.NoError(w, err)
	require.NoError(w, w.Kafka.MoveCoordinator(w.Ctx(), w.id, node%3+1))
}

// The leader is frozen rather than killed, so that no broken connection warns the client. If the second
// transaction registered the partition unchecked, its abort marker would erase the first one's record.
func wideAbortAfterALostMarker(t *testing.T, c *kafkatest.Cluster) {
	kafkatest.Needs(t, kafkatest.LostMarkers)
	w := newWide(t, c, unreplicated)
	require.NoError(t, c.MoveCoordinator(w.Ctx(), w.id, 1))
	w.start()
	w.write("committed")
	end := w.end(2)

	require.NoError(t, c.Stop(3))
	defer func() { require.NoError(t, c.Continue(3)) }()
	w.awaitLeaders([]int32{1, 2, -1}, 1)
	require.NoError(t, w.s.Commit(w.Ctx()))
	w.awaitState("CompleteCommit")
	w.Net.BlackholeAll() // no repair until the loss has been shown
	require.NoError(t, c.Continue(3))
	w.awaitLeaders([]int32{1, 2, 3}, 1, 2, 3)
	require.Equal(t, end, w.end(2), "the complete transaction has no marker")
	w.Net.HealAll()

	// The leader gets no write, so only a registration can add its partition.
	rejected := w.Net.Inject(faultnet.Fault{Key: int16(kmsg.Produce), Node: 3, Action: faultnet.Answer, Code: kerr.InvalidRecord.Code, Times: faultnet.Forever})
	w.untilRegistered(func() { require.Error(t, <-w.begin("aborted")) })
	require.Positive(t, rejected.Hits())
	w.abort()
	w.requireCommitted("committed")
}

// The client's metadata still names the dead leader. If its partition were registered, a release that loses
// no markers could not complete the abort, and the next transaction would wait for the node.
func wideWithALeaderlessPartition(t *testing.T, c *kafkatest.Cluster) {
	w := newWide(t, c, unreplicated)
	require.NoError(t, c.MoveCoordinator(w.Ctx(), w.id, 1))
	w.start()
	w.write("before")
	w.commit()

	require.NoError(t, c.Kill(3))
	w.awaitLeaders([]int32{1, 2, -1}, 1, 2)
	var written <-chan error
	w.untilRegistered(func() {
		ends := w.end(0) + w.end(1)
		written = w.begin("aborted")
		w.awaitf(func() bool { return w.end(0)+w.end(1) == ends+2 }, "the other partitions have their records")
	})
	require.ElementsMatch(t, []int32{0, 1}, w.describe(w.id).Topics[w.Topic])
	w.abort()
	require.Error(t, <-written)

	require.NoError(t, w.s.Begin(w.Ctx()))
	require.NoError(t, w.p.ProduceSync(w.Ctx(), record(0, "next"), record(1, "next")).FirstErr())
	w.commit()
	require.NoError(t, c.Restart(w.Ctx(), 3))
	require.Equal(t, []string{"before", "next", "before", "next", "before"}, testkit.Values(w.Committed()))
}

// The new coordinator knows the transaction only from the registration in the log. The node stays dead.
func wideAcrossAFailover(t *testing.T, c *kafkatest.Cluster) {
	w := newWide(t, c, replicated)
	require.NoError(t, c.MoveCoordinator(w.Ctx(), w.id, 3))
	w.start()
	resume := w.register("first")
	registered := w.describe(w.id)
	require.NoError(t, c.Kill(3))
	w.awaitLeaders([]int32{1, 2, 1}, 1, 2)
	require.ElementsMatch(t, registered.Topics[w.Topic], w.describe(w.id).Topics[w.Topic])
	require.NoError(t, resume())
	w.commit()
	require.Equal(t, registered.Epoch+1, w.describe(w.id).Epoch)
	w.write("next")
	w.commit()
	w.requireCommitted("first", "next")
}
