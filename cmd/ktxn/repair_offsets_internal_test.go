package main

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
)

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

// docs/reference/command-hanging.md advises aborting the pending offsets. The broker is told not to verify writes, like
// one before Kafka 3.7.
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

// docs/reference/command-hanging.md advises this before Kafka 3.0. This needs a real old broker. On a release that
// loses markers, Initialize takes the copy for a lost commit, and repairs it.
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
