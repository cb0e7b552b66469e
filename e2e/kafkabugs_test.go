package e2e_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// These tests follow the advice of docs/lost-markers.md on real brokers.

// The repair is off, so only replication protects the commits. Each transaction ends while the broker that led its
// partitions is down, and an abort follows, which erases a commit whose marker was lost.
func TestReplicatedTopicLosesNoMarkerWhenBrokersRestartOneAtATime(t *testing.T) {
	kafkatest.Needs(t, kafkatest.LostMarkers)
	spec := kafkatest.ThreeNodes()
	spec.Overrides = "transaction.state.log.num.partitions=1\noffsets.topic.num.partitions=1\nbroker.session.timeout.ms=5000"
	c := kafkatest.Own(t, spec)
	k := &kit{testkit.On(t, c, 1)}
	const unreplicated = "unreplicated"
	require.NoError(t, c.CreateUnreplicatedTopic(k.Ctx(), unreplicated, 2, 3))
	require.NoError(t, c.MoveCoordinator(k.Ctx(), "any", 1))
	s := k.ready(k.Client(netclient.RepairLostMarkers(false)), txnsession.TransactionTimeout(10*time.Minute))
	p := k.producer(s)
	writeToBoth := func(partition int32, value string) {
		k.open(s, p, value)
		require.NoError(t, p.ProduceSync(k.Ctx(), &kgo.Record{Topic: unreplicated, Partition: partition, Value: []byte(value)}).FirstErr())
	}

	for partition, node := range []int{2, 3} {
		require.NoError(t, c.MoveLeader(k.Ctx(), k.Topic, 0, node))
		writeToBoth(int32(partition), "committed")
		require.NoError(t, c.Kill(node))
		require.NoError(t, s.Commit(k.Ctx()))
		_, err := kafkatest.AwaitTxn(k.Ctx(), c, s.TransactionalID())
		require.NoError(t, err)
		require.NoError(t, c.Restart(k.Ctx(), node)) // returns when the node's replicas are in sync

		writeToBoth(int32(partition), "aborted")
		require.NoError(t, s.Abort(k.Ctx()))
	}

	require.Equal(t, []string{"committed", "committed"}, testkit.Values(k.Committed()))
	remaining, err := readback.Committed(k.Ctx(), c.Opts(), unreplicated)
	require.NoError(t, err)
	require.Empty(t, remaining, "Kafka loses the commits in a partition without a second replica")
}

func TestCommandsOfTheGuideGrantTheACLsOfTheRepair(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.LostMarkers)
	l := newLoop(t)
	l.allow(l.txn, l.write)
	s := l.Session(l.securedClient(l.user), l.txn.name)
	require.NoError(t, s.Initialize(l.Ctx()))
	cl, err := kgo.NewClient(l.Kafka.UserOpts(l.user)...)
	require.NoError(t, err)
	defer cl.Close()
	broker := cl.SeedBrokers()[0]

	listProducers := func(topic string) int16 {
		req := kmsg.NewPtrDescribeProducersRequest()
		req.Topics = []kmsg.DescribeProducersRequestTopic{{Topic: topic, Partitions: []int32{0}}}
		resp, err := req.RequestWith(l.Ctx(), broker)
		require.NoError(t, err)
		return resp.Topics[0].Partitions[0].ErrorCode
	}
	writeMarker := func() int16 {
		marker := kmsg.NewWriteTxnMarkersRequestMarker()
		marker.ProducerID, marker.ProducerEpoch = s.ProducerID(), s.ProducerEpoch()
		marker.Topics = []kmsg.WriteTxnMarkersRequestMarkerTopic{{Topic: l.Topic, Partitions: []int32{0}}}
		req := kmsg.NewPtrWriteTxnMarkersRequest()
		req.Markers = append(req.Markers, marker)
		resp, err := req.RequestWith(l.Ctx(), broker)
		require.NoError(t, err)
		return resp.Markers[0].Topics[0].Partitions[0].ErrorCode
	}
	sendRepairRequests := func() []int16 {
		return []int16{listProducers(l.Topic), listProducers("__consumer_offsets"), writeMarker()}
	}
	denied := []int16{kerr.TopicAuthorizationFailed.Code, kerr.TopicAuthorizationFailed.Code, kerr.ClusterAuthorizationFailed.Code}
	require.Equal(t, denied, sendRepairRequests())

	adminConfig := filepath.Join(t.TempDir(), "admin.properties")
	require.NoError(t, os.WriteFile(adminConfig, []byte(l.Kafka.JavaProperties(kafkatest.SuperUser)), 0o600))
	page, err := os.ReadFile("../docs/lost-markers.md")
	require.NoError(t, err)
	names := strings.NewReplacer("\\\n", "", "localhost:9092", l.Kafka.Seeds()[0], "admin.properties", adminConfig, "billing", l.user, "bills", l.Topic)
	commands := regexp.MustCompile(`(?m)^kafka-acls\.sh (.*)$`).FindAllStringSubmatch(names.Replace(string(page)), -1)
	require.Len(t, commands, 2)
	for _, command := range commands {
		out, err := kafkatest.RunBinScript(l.Ctx(), "", "kafka-acls.sh", strings.Fields(command[1])...)
		require.NoError(t, err, out)
	}

	areAllowed := func() bool { return slices.Equal(sendRepairRequests(), []int16{0, 0, 0}) }
	require.NoError(t, pollUntil(l.Within(quiet), areAllowed), "the requests get the codes %v", sendRepairRequests())
}

func TestLoweredTransactionVersionBlocksAnIDThatHasUsedTV2(t *testing.T) {
	if kafkatest.Version() != "4.4.0" {
		t.Skip("the bug was seen on one release: set KTXN_KAFKA_VERSION=4.4.0")
	}
	k := &kit{testkit.On(t, kafkatest.Own(t, kafkatest.Latest()), 1)}
	used := k.ready(k.Client())
	k.open(used, k.producer(used), "at version 2")
	require.NoError(t, used.Commit(k.Ctx()))
	require.NoError(t, used.Close(k.Ctx()))
	restart := func(id string) error {
		return k.Session(k.Client(), id).Initialize(k.Ctx())
	}
	require.NoError(t, restart(used.TransactionalID()))

	const safeDowngrade = 2
	update := kmsg.NewUpdateFeaturesRequestFeatureUpdate()
	update.Feature, update.MaxVersionLevel, update.UpgradeType = "transaction.version", 0, safeDowngrade
	req := kmsg.NewPtrUpdateFeaturesRequest()
	req.FeatureUpdates = append(req.FeatureUpdates, update)
	resp, err := req.RequestWith(k.Ctx(), k.Kgo())
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(resp.ErrorCode))
	kafkatest.Topic(t, k.Kafka, 1) // the node applies the cluster's changes in order, and this waits until it knows the topic

	require.NoError(t, restart("unused"))
	require.ErrorIs(t, restart(used.TransactionalID()), kerr.UnsupportedVersion)
}
