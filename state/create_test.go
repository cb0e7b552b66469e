package state_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txntest"
)

func TestCreateChangelogWaitsForABrokerThatIsBehind(t *testing.T) {
	inBubble(t, func(k *kit) {
		ctx, nc, result := k.Ctx(), k.Client(), make(chan error, 1)
		creation := k.cluster.Inject(txntest.Fault{Key: int16(kmsg.CreateTopics), Node: txntest.AnyNode, Action: txntest.Delay})
		go func() { result <- newTable().CreateChangelog(ctx, nc, k.Topic) }()
		bubble.Pass(time.Second)
		require.Equal(k, 1, creation.Hits())
		behind := k.cluster.Inject(txntest.Fault{
			Key: int16(kmsg.DescribeConfigs), Node: txntest.AnyNode, Times: -1, Action: txntest.Answer, Code: kerr.UnknownTopicOrPartition.Code,
		})
		creation.Remove()
		bubble.Pass(20 * time.Second)
		behind.Remove()
		require.NoError(k, <-result)
		require.Positive(k, behind.Hits())
	})
}

func (k *kit) rejectCreations(code *kerr.Error, times int) *txntest.Injection {
	return k.cluster.Inject(txntest.Fault{Key: int16(kmsg.CreateTopics), Node: txntest.AnyNode, Times: times, Action: txntest.Answer, Code: code.Code})
}

// With ZooKeeper, a deleted topic is missing from metadata before it can be created again.
func TestCreateChangelogOutlastsAPendingDeletion(t *testing.T) {
	inBubble(t, func(k *kit) {
		pending := k.rejectCreations(kerr.TopicAlreadyExists, 2)
		require.NoError(k, newTable().CreateChangelog(k.Ctx(), k.Client(), k.Topic))
		require.Equal(k, 2, pending.Hits())
		topics, err := k.admin().ListTopics(k.Ctx(), changelog)
		require.NoError(k, err)
		require.Len(k, topics[changelog].Partitions, 2)
	})
}

func TestCreateChangelogReportsADeletionThatStaysPending(t *testing.T) {
	inBubble(t, func(k *kit) {
		pending := k.rejectCreations(kerr.TopicAlreadyExists, -1)
		err := newTable().CreateChangelog(k.Ctx(), k.Client(), k.Topic)
		require.ErrorIs(k, err, kerr.UnknownTopicOrPartition)
		require.ErrorContains(k, err, "a deletion of the topic is pending")
		require.Positive(k, pending.Hits())
	})
}

func TestCreateChangelogDoesNotRetryAForbiddenTopic(t *testing.T) {
	inBubble(t, func(k *kit) {
		forbidden := k.rejectCreations(kerr.PolicyViolation, 2)
		require.ErrorIs(k, newTable().CreateChangelog(k.Ctx(), k.Client(), k.Topic), kerr.PolicyViolation)
		require.Equal(k, 1, forbidden.Hits())
	})
}
