package inboxtest_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
)

// docs/reference/inbox.md advises rewinding such a group after every restore.
func TestWrappedHandlerNeedsARewindThatNoErrorDemands(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		wrapped := func() txnloop.Handler { return counting(k.handler(apply), new(atomic.Int64)) }
		k.produce(10)
		k.process(10, wrapped())
		k.loseFrom(5)
		_, highest, _ := k.documentedOffsets()
		k.produce(1)
		k.process(1, wrapped())
		require.Equal(k, append(upTo(5), 10), k.effects(), "without a rewind, the loss goes unnoticed")

		k.commitOffset(0, highest)
		k.process(k.produced-int(highest), wrapped())
		require.ElementsMatch(k, upTo(11), k.effects())
	})
}

// docs/reference/inbox.md advises the lowest mark, because records finish out of order.
func TestConcurrentGroupMustBeRewoundToItsLowestMark(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.processNew(10, txnloop.Concurrency(4))
		k.loseFrom(7)
		k.exec("DELETE FROM inbox WHERE inbox.offset = 3", "DELETE FROM effects WHERE n = 3") // it finished after the backup
		lowest, highest, _ := k.documentedOffsets()

		k.commitOffset(0, highest)
		k.process(10-int(highest), k.handler(apply), txnloop.Concurrency(4))
		require.NotContains(k, k.effects(), 3)
		k.commitOffset(0, lowest)
		k.process(10-int(lowest), k.handler(apply), txnloop.Concurrency(4))
		require.ElementsMatch(k, upTo(10), k.effects())
	})
}

// docs/reference/inbox.md advises these steps after a restore.
func TestShareGroupIsExactAfterARewindAndANewGeneration(t *testing.T) {
	on(t, sqlite, func(base *kit) {
		k := base.withCluster(1, true)
		k.processNew(10)
		k.loseFrom(5)
		lowest, _, _ := k.documentedOffsets()
		k.processNew(1)
		require.ElementsMatch(k, append(upTo(5), 10), k.effects(), "without a rewind, the loss goes unnoticed")

		rewind := kmsg.NewPtrAlterShareGroupOffsetsRequest() // what kafka-share-groups.sh sends
		rewind.GroupID = k.group
		rewind.Topics = []kmsg.AlterShareGroupOffsetsRequestTopic{{
			Topic: k.in, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{StartOffset: lowest}},
		}}
		resp, err := rewind.RequestWith(k.Context(), k.raw)
		require.NoError(k, err)
		require.NoError(k, kerr.ErrorForCode(resp.ErrorCode))
		require.ErrorIs(k, k.start(k.handler(apply)).outcome(1), shareconsumer.ErrClaimLogConfig, "without a new generation")
		_, err = shareconsumer.BumpGeneration(k.Context(), k.nc, k.claimLog, k.group)
		require.NoError(k, err)
		k.process(11, k.handler(apply))
		require.ElementsMatch(k, upTo(11), k.effects())
	})
}

// docs/reference/inbox.md advises the backup's time minus KeepFor.
func TestPartitionWithoutMarksIsRewoundToBeforeTheBackup(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		const keepFor = 24 * time.Hour
		backupAt := time.Now()
		waiting := &kgo.Record{Topic: k.in, Value: []byte("0"), Timestamp: backupAt.Add(-time.Hour)} // the group was an hour behind
		require.NoError(k, k.raw.ProduceSync(k.Context(), waiting).FirstErr())
		k.produced++
		k.produce(2)
		k.process(3, k.handler(apply))
		k.loseFrom(0)
		rewindTo := func(at time.Time) {
			listed, err := kadm.NewClient(k.raw).ListOffsetsAfterMilli(k.Context(), at.UnixMilli(), k.in)
			require.NoError(k, err)
			offset := listed[k.in][0].Offset
			k.commitOffset(0, offset)
			k.process(3-int(offset), k.handler(apply))
		}
		rewindTo(backupAt)
		require.Equal(k, []int{1, 2}, k.effects())
		rewindTo(backupAt.Add(-keepFor))
		require.ElementsMatch(k, upTo(3), k.effects())
	})
}
