package main

import (
	"math"
	"os"
	"os/exec"
	"regexp"
	"strings"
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
)

// The tests in this file follow the manual's advice that involves Kafka's own tools or older brokers.

// toolCommandIn returns the first command for one of Kafka's tools on a page, for the kit's cluster. replacements are
// pairs of an example's text and this test's.
func (k *hangKit) toolCommandIn(page, script string, replacements ...string) string {
	k.t.Helper()
	text, err := os.ReadFile("../../docs/" + page)
	require.NoError(k.t, err)
	command := regexp.MustCompile(regexp.QuoteMeta(script) + ` --bootstrap-server HOST:9092 .*`).FindString(string(text))
	require.NotEmpty(k.t, command)
	return strings.NewReplacer(append(replacements, "HOST:9092", k.seeds[0])...).Replace(command)
}

// runTool runs a command for one of Kafka's tools, which must have no quotes.
func (k *hangKit) runTool(dir, command string) {
	k.t.Helper()
	words := strings.Fields(command)
	out, err := kafkatest.RunBinScript(k.t.Context(), dir, words[0], words[1:]...)
	k.t.Logf("$ %s\n%s", command, out)
	require.NoError(k.t, err)
}

// abortWithKafkasTool aborts the first transaction of partition 0 with the reference's command.
func (k *hangKit) abortWithKafkasTool() {
	k.t.Helper()
	k.runTool("", k.toolCommandIn("reference/command-hanging.md", "kafka-transactions.sh", "bills", k.topic, "--partition 3", "--partition 0", "1200", "0"))
}

func TestKafkasToolDiscardsACommitThatRepairWouldKeep(t *testing.T) {
	kafkatest.Require(t)
	k := embeddedHangKit(t)
	k.lose(k.writer("id"), kgo.TryCommit)
	require.Equal(t, hanging.Commit, k.finding().Outcome)
	k.abortWithKafkasTool()
	k.expect(t, exitOK, "hanging")
	require.Empty(t, k.visible(0))
}

func TestKafkasToolResetsATablesOffsetsAsTheManualSays(t *testing.T) {
	c := kafkatest.Shared(t, kafkatest.Latest())
	k := newTableKit(newHangKit(t, c.Seeds(), c.Opts(), kafkatest.UniqueID(t)), kafkatest.UniqueID(t), kafkatest.Topic(t, c, 1))
	k.process("aba")
	require.NoError(t, readback.AwaitMarkers(t.Context(), k.opts, k.topic))
	requireOffset := func(want int64, why string) {
		offset, err := readback.GroupOffset(t.Context(), k.client(), k.group, k.input)
		require.NoError(t, err)
		require.Equal(t, want, offset, why)
	}
	requireOffset(3, "the loop's commit is complete")
	runbookReset := func(to string) {
		k.runTool("", k.toolCommandIn("runbooks.md", "kafka-consumer-groups.sh", "billing", k.group, "orders:3", k.input+":0", "--to-offset 1200", to))
	}
	pasteFix := func() {
		fix := k.examine(exitFound)["offsets of group "+k.group].Command
		writeFile, reset, _ := strings.Cut(fix, " && ")
		shell := exec.Command("sh", "-c", writeFile)
		shell.Dir = t.TempDir()
		require.NoError(t, shell.Run())
		k.runTool(shell.Dir, reset)
	}

	runbookReset("--to-offset 1")
	pasteFix()
	k.examine(exitOK)
	k.process("a")
	require.NoError(t, readback.AwaitMarkers(t.Context(), k.opts, k.topic))
	require.Equal(t, "3", k.visible(0)[len(k.visible(0))-1], "the count of a")
	requireOffset(4, "the loop's commit is complete")

	for _, to := range []string{"--to-offset 1200", "--to-latest"} {
		k.reset(k.input + ",0,0")
		runbookReset(to)
		requireOffset(4, "the end of the input")
	}

	require.NoError(t, k.client().ProduceSync(t.Context(), &kgo.Record{Topic: k.input}).FirstErr())
	k.purge(k.input)
	k.reset(k.input + ",0,5")
	pasteFix()
	requireOffset(5, "the log's start, since retention has deleted offset 4")
	k.examine(exitFound)
}

// withDelayedOffsets returns a kit whose group has committed offset 0 in a transaction, and then offset 9. A delayed
// copy of the first commit is pending. The topic's name is also the group and the transactional ID.
func withDelayedOffsets(t *testing.T, c *kafkatest.Cluster) *hangKit {
	t.Helper()
	k := newHangKit(t, c.Seeds(), c.Opts(), kafkatest.Topic(t, c, 1))
	cl, ctx := k.client(beforeTV2()), t.Context()
	s := k.openSession(k.topic)
	k.sendOffset(s, k.topic, k.topic)
	require.NoError(t, s.Commit(ctx))
	require.Zero(t, k.stableOffset())
	delayed := kmsg.NewPtrTxnOffsetCommitRequest()
	delayed.TransactionalID, delayed.Group, delayed.ProducerID, delayed.ProducerEpoch = k.topic, k.topic, s.ProducerID(), s.ProducerEpoch()
	delayed.Topics = []kmsg.TxnOffsetCommitRequestTopic{{Topic: k.topic, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{LeaderEpoch: -1}}}}
	require.NoError(t, s.Close(ctx))
	require.NoError(t, kadm.NewClient(cl).CommitAllOffsets(ctx, k.topic, kadm.Offsets{k.topic: {0: {Topic: k.topic, At: 9, LeaderEpoch: -1}}}))
	resp, err := delayed.RequestWith(ctx, cl)
	require.NoError(t, err)
	require.NoError(t, kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode))
	return k
}

// stableOffset waits until the group that is named like the topic has no pending offset, and returns its offset.
func (k *hangKit) stableOffset() int64 {
	k.t.Helper()
	offset, err := readback.GroupOffset(k.t.Context(), k.client(), k.topic, k.topic)
	require.NoError(k.t, err)
	return offset
}

// The broker is told not to verify writes, like one before Kafka 3.7.
func TestAbortingADelayedCopyOfOffsetsKeepsTheGroupsProgress(t *testing.T) {
	kafkatest.Needs(t, kafkatest.DescribeTransactions)
	spec := kafkatest.TV0()
	spec.Overrides = "transaction.partition.verification.enable=false"
	c := kafkatest.Own(t, spec)
	for outcome, want := range map[hanging.Outcome]int64{hanging.Abort: 9, hanging.Commit: 0} {
		t.Run(string(outcome), func(t *testing.T) {
			k := withDelayedOffsets(t, c)
			k.paste(exitOK, k.choice(k.finding("--group", k.topic), outcome))
			require.Equal(t, want, k.stableOffset())
		})
	}
}

// This needs a real old broker. On a release that loses markers, Initialize takes the copy for a lost commit, and repairs it.
func TestAbortedTransactionDiscardsADelayedCopyOfOffsetsOnKafka28(t *testing.T) {
	spec := kafkatest.Latest()
	spec.Version = "2.8.2"
	c := kafkatest.Own(t, spec)

	aborted := withDelayedOffsets(t, c)
	s := aborted.openSession(aborted.topic)
	aborted.sendOffset(s, aborted.topic, aborted.topic)
	require.NoError(t, s.Abort(t.Context()))
	require.EqualValues(t, 9, aborted.stableOffset())

	committed := withDelayedOffsets(t, c)
	s = committed.openSession(committed.topic)
	committed.sendOffset(s, committed.topic, kafkatest.Topic(t, c, 1))
	require.NoError(t, s.Commit(t.Context()))
	require.Zero(t, committed.stableOffset(), "a commit rewinds the group")
}

const exhaustedID = "exhausted"

// openAtEpoch32767 starts a broker, and leaves a transaction open there in partition 0. Reaching that epoch by requests
// would take minutes, so the broker loads it from the transaction log.
func openAtEpoch32767(t *testing.T, spec kafkatest.Spec) *hangKit {
	t.Helper()
	const producerID = 1_000_000
	spec.Overrides = "transaction.state.log.num.partitions=1\ntransaction.partition.verification.enable=false"
	c, ctx := kafkatest.Own(t, spec), t.Context()
	k := newHangKit(t, c.Seeds(), c.Opts(), kafkatest.Topic(t, c, 1))
	k.writer("creates the transaction log")
	k.writeAs(k.client(beforeTV2()), exhaustedID, producerID, math.MaxInt16, 0)

	key, value := kmsg.TxnMetadataKey{TransactionalID: exhaustedID}, kmsg.NewTxnMetadataValue()
	value.Version, value.ClientTransactionVersion = 1, 2
	value.ProducerID, value.ProducerEpoch, value.State, value.TimeoutMillis = producerID, math.MaxInt16, kmsg.TransactionStateOngoing, 1000
	value.StartTimestamp, value.LastUpdateTimestamp = time.Now().UnixMilli(), time.Now().UnixMilli()
	value.Topics = []kmsg.TxnMetadataValueTopic{{Topic: k.topic, Partitions: []int32{0}}}
	admin := k.client(kgo.ClientID("__admin_client")) // brokers let no other client ID write to an internal topic
	require.NoError(t, admin.ProduceSync(ctx, &kgo.Record{Topic: "__transaction_state", Key: key.AppendTo(nil), Value: value.AppendTo(nil)}).FirstErr())
	require.NoError(t, c.Kill(1))
	require.NoError(t, c.Restart(ctx, 1))

	next := k.writer("another ID")
	k.begin(next, "next", 0)
	k.end(next, kgo.TryCommit)
	return k
}

func TestTransactionAtEpoch32767NeedsKafkasToolOrAnUpgrade(t *testing.T) {
	kafkatest.Needs(t, kafkatest.LostMarkers) // so the latest release is at least 4.3
	awaitFree := func(k *hangKit) {
		require.NoError(k.t, readback.AwaitMarkers(k.t.Context(), k.opts, k.topic))
		require.Equal(k.t, []string{"next"}, k.visible(0))
		k.expect(k.t, exitOK, "hanging", k.topic, "--older-than", "0")
	}
	t.Run("before 4.3", func(t *testing.T) {
		k := openAtEpoch32767(t, kafkatest.Kafka41())
		require.Contains(t, k.expect(t, exitFound, "hanging", k.topic, "--older-than", "0").stdout, "kafka-transactions.sh")
		k.expect(t, exitFailed, "repair", k.topic, "--partition", "0", "--offset", "0", "--abort", "--producer-stopped", "--yes")
		require.Empty(t, k.visible(0))
		k.abortWithKafkasTool()
		awaitFree(k)
	})
	t.Run("upgraded", func(t *testing.T) { awaitFree(openAtEpoch32767(t, kafkatest.Latest())) })
}
