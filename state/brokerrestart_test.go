package state_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// With ZooKeeper, a broker that has restarted knows no topic until the controller has sent it the metadata.
func TestTableOutlastsABrokerThatKnowsNoTopics(t *testing.T) {
	withTable(t, func(k *kit) {
		w := k.start(newTable()).restores(2)
		k.write(0, "a")
		w.commits(1)
		restarting := k.Net.Inject(faultnet.Fault{
			Key: int16(kmsg.Metadata), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
			Edit: func(_ kmsg.Request, resp kmsg.Response) {
				topics := resp.(*kmsg.MetadataResponse).Topics
				for i, topic := range topics {
					topics[i] = kmsg.MetadataResponseTopic{Topic: topic.Topic, ErrorCode: kerr.UnknownTopicOrPartition.Code}
				}
			},
		})
		bubble.Pass(30 * time.Second)
		require.Positive(k, restarting.Hits())
		restarting.Remove()
		k.write(0, "a")
		w.commits(2).stop()
	})
}

func TestIdleLoopEndsIfOnlyItsChangelogIsMissing(t *testing.T) {
	withTable(t, func(k *kit) {
		w := k.start(newTable()).restores(2)
		_, err := k.admin().DeleteTopic(k.Ctx(), changelog)
		require.NoError(k, err)
		require.ErrorIs(k, w.failure(), kerr.UnknownTopicOrPartition)
	})
}
