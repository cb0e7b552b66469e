package testkit_test

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
)

func TestCreateTopicWaitsForALaggingBroker(t *testing.T) {
	for name, outdate := range map[string]func(*kmsg.MetadataResponseTopic){
		"unknown":     func(topic *kmsg.MetadataResponseTopic) { topic.ErrorCode = kerr.UnknownTopicOrPartition.Code },
		"predecessor": func(topic *kmsg.MetadataResponseTopic) { topic.TopicID[0]++ },
		"no leader": func(topic *kmsg.MetadataResponseTopic) {
			topic.Partitions = []kmsg.MetadataResponseTopicPartition{{Leader: -1}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			const laggingNode = 1
			cluster, err := kfake.NewCluster(kfake.NumBrokers(2))
			require.NoError(t, err)
			defer cluster.Close()
			cl, err := kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...))
			require.NoError(t, err)
			defer cl.Close()

			var outdatedLeft atomic.Int32
			outdatedLeft.Store(3)
			cluster.ControlKey(int16(kmsg.Metadata), func(r kmsg.Request) (kmsg.Response, error, bool) {
				cluster.KeepControl()
				req := r.(*kmsg.MetadataRequest)
				if cluster.CurrentNode() != laggingNode || len(req.Topics) == 0 || outdatedLeft.Load() == 0 {
					return nil, nil, false
				}
				outdatedLeft.Add(-1)
				resp := req.ResponseKind().(*kmsg.MetadataResponse)
				resp.Topics = []kmsg.MetadataResponseTopic{{Topic: new("t"), TopicID: cluster.TopicInfo("t").TopicID}}
				outdate(&resp.Topics[0])
				return resp, nil, true
			})
			testkit.CreateTopic(t, cl, "t", 1, 1, nil)
			require.Zero(t, outdatedLeft.Load())
		})
	}
}
