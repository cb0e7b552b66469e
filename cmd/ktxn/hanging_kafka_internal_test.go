package main

import (
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnsession"
)

// writeOrphan appends a transactional record for a producer ID that has no transactional ID.
func (k *hangKit) writeOrphan(partition int32) {
	k.t.Helper()
	cl := k.client(beforeTV2())
	id, epoch, err := cl.ProducerID(k.t.Context())
	require.NoError(k.t, err)
	k.writeUnregistered(cl, id, epoch, partition)
}

// writeUnregistered appends a transactional record of which no coordinator knows, like a delayed write.
func (k *hangKit) writeUnregistered(cl *kgo.Client, id int64, epoch int16, partition int32) {
	k.t.Helper()
	k.writeAs(cl, "unregistered", id, epoch, partition)
}

// writeAs appends a producer's first transactional record to a partition. Its value is the transactional ID.
func (k *hangKit) writeAs(cl *kgo.Client, transactionalID string, id int64, epoch int16, partition int32) {
	k.t.Helper()
	record := kmsg.Record{Value: []byte(transactionalID)}
	record.Length = int32(len(record.AppendTo(nil)) - 1)
	batch := kmsg.RecordBatch{
		PartitionLeaderEpoch: -1, Magic: 2, Attributes: 0x10, FirstTimestamp: k.stamp.UnixMilli(), MaxTimestamp: k.stamp.UnixMilli(),
		ProducerID: id, ProducerEpoch: epoch, NumRecords: 1, Records: record.AppendTo(nil),
	}
	raw := batch.AppendTo(nil)
	batch.Length, batch.CRC = int32(len(raw)-12), int32(crc32.Checksum(raw[21:], crc32.MakeTable(crc32.Castagnoli)))
	req := kmsg.NewPtrProduceRequest()
	req.TransactionID, req.Acks, req.TimeoutMillis = &transactionalID, -1, 30_000
	req.Topics = []kmsg.ProduceRequestTopic{{Topic: k.topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: partition, Records: batch.AppendTo(nil)}}}}
	metadata, err := kadm.NewClient(cl).Metadata(k.t.Context(), k.topic)
	require.NoError(k.t, err)
	resp, err := req.RequestWith(k.t.Context(), cl.Broker(int(metadata.Topics[k.topic].Partitions[partition].Leader)))
	require.NoError(k.t, err)
	require.NoError(k.t, kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode))
}

func (k *hangKit) createOnNode(topic string, partitions int, node int32) {
	k.t.Helper()
	req := kmsg.NewPtrCreateTopicsRequest()
	req.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: topic, NumPartitions: -1, ReplicationFactor: -1}}
	for i := range int32(partitions) {
		req.Topics[0].ReplicaAssignment = append(req.Topics[0].ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: i, Replicas: []int32{node}})
	}
	resp, err := req.RequestWith(k.t.Context(), k.client())
	require.NoError(k.t, err)
	require.NoError(k.t, kerr.ErrorForCode(resp.Topics[0].ErrorCode))
	adm := kadm.NewClient(k.client())
	k.await("the node leads the topic", func() bool {
		ends, err := adm.ListEndOffsets(k.t.Context(), topic)
		return err == nil && ends.Error() == nil && len(ends[topic]) == partitions
	})
}

// Each partition of "invoices" has another kind of hanging transaction, and so have a group's offsets.
func TestRepairOfMarkersThatKafkaReallyLoses(t *testing.T) {
	const victim = 3
	kafkatest.Needs(t, kafkatest.LostMarkers)
	spec := kafkatest.ThreeNodes()
	spec.Overrides = "offsets.topic.replication.factor=1\noffsets.topic.num.partitions=3\ntransaction.state.log.num.partitions=2\n" +
		"transaction.partition.verification.enable=false\nbroker.session.timeout.ms=5000"
	c, ctx := kafkatest.Own(t, spec), t.Context()
	k := newHangKit(t, c.Seeds(), c.Opts(), "invoices")
	k.env = map[string]string{"COLUMNS": "80"}
	k.createOnNode("invoices", 4, victim)
	k.createOnNode("orders", 1, 1)
	cl := k.client()
	var groups []string // they share a partition, since each node has one
	for i := 0; len(groups) < 2; i++ {
		name := fmt.Sprint("billing-", i)
		k.await("the group has a coordinator", func() bool {
			found := kadm.NewClient(cl).FindGroupCoordinators(ctx, name)[name]
			if found.Err == nil && found.NodeID == victim {
				groups = append(groups, name)
			}
			return found.Err == nil
		})
	}

	committed, aborted, replaced := k.writer("committed"), k.writer("aborted"), k.writer("replaced")
	k.begin(committed, "committed", 0)
	k.begin(aborted, "aborted", 1)
	k.begin(replaced, "replaced", 2)
	require.NoError(t, replaced.ProduceSync(ctx, &kgo.Record{Topic: "orders", Timestamp: k.stamp}).FirstErr())
	k.writeOrphan(3)
	nc, err := netclient.New(c.Opts()...)
	require.NoError(t, err)
	defer nc.Close()
	s, err := txnsession.New(nc, "offsets", txnsession.TransactionTimeout(10*time.Minute))
	require.NoError(t, err)
	defer s.Close(ctx)
	require.NoError(t, s.Initialize(ctx))
	require.NoError(t, s.Begin(ctx))
	require.NoError(t, s.SendOffsets(ctx, map[string]map[int32]kgo.EpochOffset{"orders": {0: {Epoch: -1, Offset: 7}}}, txnsession.Unfenced(groups[0])))

	require.NoError(t, c.Kill(victim))
	k.end(committed, kgo.TryCommit)
	k.end(aborted, kgo.TryAbort)
	k.end(replaced, kgo.TryCommit)
	require.NoError(t, s.Commit(ctx))
	nc.Close() // or it would repair the marker
	for _, id := range []string{"committed", "aborted", "replaced", "offsets"} {
		_, err := kafkatest.AwaitTxn(ctx, c, id) // it can only complete without its markers
		require.NoError(t, err)
	}
	k.writer("replaced")
	require.Contains(t, k.expect(t, exitFailed, "hanging", "invoices").stderr, "Not examined: invoices partitions 0-3")
	require.NoError(t, c.Restart(ctx, victim))
	k.await("the node serves its partitions and groups", func() bool {
		_, err := kadm.NewClient(cl).FetchOffsets(ctx, groups[1])
		ends, _ := kadm.NewClient(cl).ListEndOffsets(ctx, "invoices", "__consumer_offsets")
		return (err == nil || errors.Is(err, kerr.GroupIDNotFound)) && len(ends) == 2 && ends.Error() == nil
	})

	k.expect(t, exitFound, "hanging")
	rows := decodeLines[hangingRow](t, k.expect(t, exitFound, "hanging", "-o", "json").stdout)
	var found []string
	for _, f := range rows {
		found = append(found, fmt.Sprint(f.Topic, " ", f.Cause, " ", f.TransactionalID, " ", f.Outcome))
	}
	require.Equal(t, []string{
		"__consumer_offsets lost_marker offsets commit",
		"invoices lost_marker committed commit", "invoices lost_marker aborted ", "invoices lost_marker replaced commit", "invoices orphaned  ",
	}, found)
	require.Contains(t, rows[3].Evidence, "commit marker in orders partition 0")
	require.Empty(t, k.visible(0))

	require.Equal(t, groups[0], k.finding("--group", groups[0], "orders").Group)
	require.Contains(t, k.expect(t, exitFailed, "hanging", "--group", groups[1], "orders").stderr, "does not exist")
	k.commitOffset(groups[1], "orders")
	k.expect(t, exitOK, "hanging", "--group", groups[1], "orders")
	require.Contains(t, k.expect(t, exitOK, "repair", "--group", groups[0], "orders", "--dry-run").stdout, repairPlanned)
	k.expect(t, exitOK, "repair", "orders", "--yes")
	offset, err := readback.GroupOffset(ctx, cl, groups[0], "orders")
	require.NoError(t, err)
	require.EqualValues(t, 7, offset)

	k.expect(t, exitFailed, "repair", "invoices", "--partition", "0", "--offset", "0", "--abort", "--yes")
	k.stdin = "y\n"
	k.expect(t, exitUnknown, "repair", "invoices")
	require.Contains(t, rows[2].Evidence, "probably aborted")
	k.paste(exitOK, rows[2].commands()[0])
	k.paste(exitOK, rows[4].commands()[1])
	k.expect(t, exitOK, "hanging", "--older-than", "0")

	k.begin(committed, "next", 0, 1, 3) // the repair has fenced neither it nor its coordinator
	k.end(committed, kgo.TryCommit)
	require.NoError(t, readback.AwaitMarkers(ctx, c.Opts(), "invoices"))
	require.Equal(t, []string{"committed", "next", "next", "replaced", "next"}, slices.Concat(k.visible(0), k.visible(1), k.visible(2), k.visible(3)))
}

func TestHangingWithMissingACLsOnKafka(t *testing.T) {
	t.Parallel()
	c := kafkatest.Shared(t, kafkatest.Secured())
	u, id := newSecuredUser(t, c), kafkatest.UniqueID(t)
	k := newHangKit(t, nil, c.Opts(), kafkatest.Topic(t, c, 2))
	k.invocation = u.invocation
	w := k.writer(id)
	k.begin(w, "open", 0)

	require.Contains(t, k.expect(t, exitFailed, "hanging").stderr, "any topics that this principal may not describe")
	require.Contains(t, k.expect(t, exitFailed, "hanging", k.topic).stderr, k.topic+": missing READ ACL")
	u.allow(kmsg.ACLResourceTypeTopic, k.topic, kmsg.ACLOperationDescribe)
	require.Contains(t, k.expect(t, exitFailed, "hanging", k.topic).stderr, k.topic+" partition 0: a transaction is open there, but examining it needs the READ ACL")
	u.allow(kmsg.ACLResourceTypeTopic, k.topic, kmsg.ACLOperationRead)
	u.allow(kmsg.ACLResourceTypeCluster, "kafka-cluster", kmsg.ACLOperationAlter)
	k.requireUnidentified("missing DESCRIBE ACL on all transactional IDs")

	u.allow(kmsg.ACLResourceTypeTransactionalId, id, kmsg.ACLOperationWrite)
	f := k.finding(k.topic, "--older-than", "0")
	require.Equal(t, hanging.Open, f.Cause)
	require.Equal(t, id, f.TransactionalID)
	k.expect(t, exitFound, "hanging", k.topic, "--older-than", "0")
	k.paste(exitOK, f.commands()[0])
	_, err := kafkatest.AwaitTxn(t.Context(), c, id)
	require.NoError(t, err)
	require.Contains(t, k.expect(t, exitOK, "hanging", k.topic, "--older-than", "0").stderr, "excludes the offsets of any groups that")

	group := kafkatest.UniqueID(t)
	s := k.openSession(id)
	k.sendOffset(s, group, k.topic)
	u.allow(kmsg.ACLResourceTypeTopic, "__consumer_offsets", kmsg.ACLOperationDescribe)
	require.Contains(t, k.expect(t, exitOK, "hanging", k.topic).stderr, "excludes the offsets of any groups that")
	u.allow(kmsg.ACLResourceTypeTopic, "__consumer_offsets", kmsg.ACLOperationRead)
	require.Equal(t, group, k.finding(k.topic, "--older-than", "0").Group, "from the log alone")

	u = newSecuredUser(t, c)
	u.allow(kmsg.ACLResourceTypeTopic, k.topic, kmsg.ACLOperationDescribe)
	u.allow(kmsg.ACLResourceTypeGroup, group, kmsg.ACLOperationDescribe)
	k.purge(k.topic)
	r := u.expect(t, exitFailed, "hanging", k.topic)
	require.Contains(t, r.stderr, "an open transaction holds offsets of group", "from the coordinator alone")
	require.Contains(t, r.stderr, "partition 0: all records there were deleted")
	require.NoError(t, s.Abort(t.Context()))
}

// openSession begins a transaction for offsets.
func (k *hangKit) openSession(id string) *txnsession.Session {
	k.t.Helper()
	nc, err := netclient.New(k.opts...)
	require.NoError(k.t, err)
	k.t.Cleanup(nc.Close)
	s, err := txnsession.New(nc, id, txnsession.TransactionTimeout(10*time.Minute))
	require.NoError(k.t, err)
	k.t.Cleanup(func() { s.Close(k.t.Context()) })
	require.NoError(k.t, s.Initialize(k.t.Context()))
	require.NoError(k.t, s.Begin(k.t.Context()))
	return s
}

func (k *hangKit) sendOffset(s *txnsession.Session, group, topic string) {
	k.t.Helper()
	require.NoError(k.t, s.SendOffsets(k.t.Context(), map[string]map[int32]kgo.EpochOffset{topic: {0: {Epoch: -1}}}, txnsession.Unfenced(group)))
}

func (k *hangKit) commitOffset(group, topic string) {
	k.t.Helper()
	var offsets kadm.Offsets
	offsets.AddOffset(topic, 0, 0, -1)
	require.NoError(k.t, kadm.NewClient(k.client()).CommitAllOffsets(k.t.Context(), group, offsets))
}

func TestHangingExaminesTheOffsetsOfATopicsGroupsOnKafka(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.DescribeTransactions)
	c, id := kafkatest.Shared(t, kafkatest.Latest()), kafkatest.UniqueID(t)
	k := newHangKit(t, c.Seeds(), c.Opts(), kafkatest.Topic(t, c, 1))
	other, alsoRead := kafkatest.Topic(t, c, 1), kafkatest.Topic(t, c, 1)
	group, neighbor := id+"Aa", id+"BB" // the same hash code, and so the same partition
	k.commitOffset(group, alsoRead)
	s := k.openSession(id)
	k.sendOffset(s, neighbor, other)
	require.Contains(t, k.expect(t, exitOK, "hanging", alsoRead, "--older-than", "0").stderr, group)
	require.NotContains(t, k.expect(t, exitOK, "hanging", alsoRead, "--older-than", "1h").stderr, "Younger")

	k.sendOffset(s, group, k.topic) // its first for this topic
	require.Contains(t, k.expect(t, exitOK, "hanging", k.topic, "--older-than", "1h").stderr, "Younger")
	for _, scope := range []string{k.topic, alsoRead, "--group=" + group} {
		require.Equal(t, group, k.finding(scope, "--older-than", "0").Group)
	}
	require.NoError(t, s.Abort(t.Context()))
}

func TestRepairLeavesAnOpenTransactionToItsCommitOnKafka(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.DescribeTransactions)
	c := kafkatest.Shared(t, kafkatest.Latest())
	k := newHangKit(t, c.Seeds(), c.Opts(), kafkatest.Topic(t, c, 1))
	w := k.writer(kafkatest.UniqueID(t))
	k.begin(w, "checkpointed", 0)
	for _, outcome := range []string{"--commit", "--abort"} {
		r := k.expect(t, exitFailed, "repair", k.topic, "--partition", "0", "--offset", "0", outcome, "--producer-stopped", "--yes")
		require.Contains(t, r.stdout, "its coordinator still has it open")
	}
	require.Empty(t, k.visible(0))

	w.Close()
	k.paste(exitOK, k.choice(k.finding(k.topic, "--older-than", "0"), hanging.Commit))
	require.NoError(t, readback.AwaitMarkers(t.Context(), c.Opts(), k.topic))
	require.Equal(t, []string{"checkpointed"}, k.visible(0))
	k.purge(k.topic)
	require.Contains(t, k.expect(t, exitOK, "repair", k.topic, "--yes").stderr, "Nothing to repair")
}

// An older client's write arrives after its abort, and then an ACL hides the evidence or retention deletes it.
func TestRepairOfALateWriteOnKafka(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.DescribeTransactions)
	spec := kafkatest.Secured()
	spec.Overrides = "transaction.partition.verification.enable=false"
	c, ctx := kafkatest.Own(t, spec), t.Context()
	debits, credits := kafkatest.Topic(t, c, 1), kafkatest.Topic(t, c, 1)
	k := newHangKit(t, nil, c.Opts(), credits)
	k.invocation = newSecuredOperator(t, c).invocation
	debit := func(how kgo.TransactionEndTry) *kgo.Client {
		w := k.writer("transfers", beforeTV2())
		k.begin(w, "")
		require.NoError(t, w.ProduceSync(ctx, &kgo.Record{Topic: debits, Timestamp: k.stamp}).FirstErr())
		k.end(w, how)
		_, err := kafkatest.AwaitTxn(ctx, c, "transfers")
		require.NoError(t, err)
		return w
	}
	w := debit(kgo.TryAbort)
	id, epoch, err := w.ProducerID(ctx)
	require.NoError(t, err)
	k.writeUnregistered(w, id, epoch, 0)
	f := k.finding(credits)
	abort := k.choice(f, hanging.Abort)
	require.Equal(t, abort, f.commands()[0])
	require.Contains(t, f.Choices[0].Condition, "its producer is stopped")
	require.Contains(t, k.expect(t, exitFailed, "repair", credits, "--partition", "0", "--offset", "0", "--commit", "--yes").stdout, "add --producer-stopped")

	debit(kgo.TryCommit) // with the next epoch, like the commit of a TV2 transaction
	t.Run("a hidden topic prevents proof", func(t *testing.T) {
		kafkatest.Needs(t, kafkatest.TV2)
		u, k := newSecuredOperator(t, c), newHangKit(t, nil, c.Opts(), credits)
		k.createACL(kmsg.CreateACLsRequestCreation{
			ResourceType: kmsg.ACLResourceTypeTopic, ResourceName: debits, ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral,
			Principal: "User:" + u.name, Host: "*", Operation: kmsg.ACLOperationAll, PermissionType: kmsg.ACLPermissionTypeDeny,
		})
		u.allow(kmsg.ACLResourceTypeTopic, credits, kmsg.ACLOperationRead) // it waits for the broker, which applies ACLs in order
		require.Regexp(t, "unproven .*missing DESCRIBE ACL on topic ."+debits, u.expect(t, exitUnknown, "repair", credits, "--yes").stdout)
		require.Empty(t, k.visible(0))
	})
	for _, topic := range []string{debits, credits} {
		k.purge(topic)
		require.Empty(t, k.finding(credits).Fix)
		k.expect(t, exitUnknown, "repair", credits, "--yes")
	}
	require.Contains(t, k.paste(exitOK, abort).stdout, repairDone)
	require.NoError(t, k.client().ProduceSync(ctx, &kgo.Record{Topic: credits, Value: []byte("next")}).FirstErr())
	require.Equal(t, []string{"next"}, k.visible(0))
}
