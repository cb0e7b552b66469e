package testkit

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/wait"
)

// CreateTopic creates a topic through cl, and returns when every broker knows the leaders of its partitions.
// Kafka's controller responds to CreateTopics earlier, so a test that continues immediately may find no topic.
func CreateTopic(tb testing.TB, cl *kgo.Client, name string, partitions int32, replicas int16, configs map[string]*string) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), time.Minute)
	defer cancel()
	admin := kadm.NewClient(cl)
	created, err := admin.CreateTopic(ctx, partitions, replicas, configs, name)
	require.NoError(tb, err)
	brokers, err := admin.ListBrokers(ctx)
	require.NoError(tb, err)
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{{Topic: &name}}
	for _, node := range brokers.NodeIDs() {
		for {
			resp, err := req.RequestWith(ctx, cl.Broker(int(node)))
			require.NoError(tb, err)
			if isReady(resp.Topics[0], created.ID) {
				break
			}
			require.NoError(tb, wait.SleepUnlessClosed(ctx, 10*time.Millisecond, nil), "broker %d does not know the topic %s", node, name)
		}
	}
}

// isReady reports whether topic is the one that was created with id, and all its partitions have a leader.
func isReady(topic kmsg.MetadataResponseTopic, id kadm.TopicID) bool {
	isPredecessor := id != kadm.TopicID{} && topic.TopicID != id // A cluster with ZooKeeper may report no ID.
	lacksLeader := slices.ContainsFunc(topic.Partitions, func(p kmsg.MetadataResponseTopicPartition) bool { return p.Leader < 0 })
	return topic.ErrorCode == 0 && !isPredecessor && !lacksLeader
}
