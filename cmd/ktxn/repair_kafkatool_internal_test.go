package main

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
)

// abortWithKafkasTool aborts the first transaction of partition 0 with the reference's command.
func (k *hangKit) abortWithKafkasTool() {
	k.t.Helper()
	k.runTool("", k.toolCommandIn("reference/command-hanging.md", "kafka-transactions.sh", "bills", k.topic, "--partition 3", "--partition 0", "1200", "0"))
}

// docs/command.md warns of Kafka's tool where a commit marker is missing.
func TestKafkasToolDiscardsACommitThatRepairWouldKeep(t *testing.T) {
	kafkatest.Require(t)
	k := embeddedHangKit(t)
	k.lose(k.writer("id"), kgo.TryCommit)
	require.Equal(t, hanging.Commit, k.finding().Outcome)
	k.abortWithKafkasTool()
	k.expect(t, exitOK, "hanging")
	require.Empty(t, k.visible(0))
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

// docs/reference/command-hanging.md advises both remedies.
func TestTransactionAtEpoch32767NeedsKafkasToolOrAnUpgrade(t *testing.T) {
	kafkatest.Needs(t, kafkatest.LostMarkers) // so the latest release is at least 4.3
	awaitFree := func(k *hangKit) {
		require.NoError(k.t, readback.AwaitEnded(k.t.Context(), k.opts, k.topic))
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
