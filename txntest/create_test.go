package txntest_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

func TestEveryNodeCreatesTopics(t *testing.T) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(txntest.NewCluster(t, txntest.NumBrokers(3)).ListenAddrs()...))
	require.NoError(t, err)
	defer cl.Close()
	for node := range 3 {
		req := kmsg.NewPtrCreateTopicsRequest()
		req.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: fmt.Sprint("by-", node), NumPartitions: 1, ReplicationFactor: 1}}
		resp, err := req.RequestWith(t.Context(), cl.Broker(node))
		require.NoError(t, err)
		require.NoError(t, kerr.ErrorForCode(resp.Topics[0].ErrorCode), "node %d", node)
	}
}
