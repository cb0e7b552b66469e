package transport_test

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

const describeProducers = int16(kmsg.DescribeProducers)

func never([]transport.ProducerState) bool { return false }

// startWithLargeTopic returns a broker whose topic "a" takes five requests, before the one for "t".
func startWithLargeTopic(t *testing.T) *env {
	t.Helper()
	var network kfake.VirtualNetwork
	nw := faultnet.New(faultnet.WithDialer(network.DialContext))
	return startOn(t, nw, kfake.Ports(9092), kfake.ListenFn(network.Listen), kfake.SeedTopics(320, "a"))
}

// The metadata can list a new topic's leader before that broker has created the partitions.
func TestSearchForAProducerContinuesBehindPartitionsThatFail(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := startWithLargeTopic(t)
		producer := transport.Producer{ProducerID: 7}
		e.fault(describeProducers, faultnet.Rewrite, times(faultnet.Forever), edit(func(_ kmsg.Request, resp kmsg.Response) {
			for _, rt := range resp.(*kmsg.DescribeProducersResponse).Topics {
				for i := range rt.Partitions {
					if rt.Topic == "a" {
						rt.Partitions[i].ErrorCode = kerr.NotLeaderForPartition.Code
					} else {
						rt.Partitions[i].ActiveProducers = []transport.Producer{producer}
					}
				}
			}
		}))

		states, err := e.c.ProducerStates(within(t), never, producer.ProducerID)
		require.ErrorIs(t, err, kerr.NotLeaderForPartition)
		require.Len(t, states, 3, "one in each partition of t")
	})
}

func TestSearchForAProducerSendsNoFurtherPartitionsToALeaderThatFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := startWithLargeTopic(t)
		firstPartitions := make(map[int32]bool)
		e.fault(describeProducers, faultnet.CutBefore, times(faultnet.Forever))

		_, err := e.c.ProducerStates(t.Context(), never, 7)
		require.Error(t, err)
		for _, r := range e.nw.Log() {
			if r.Key == describeProducers {
				req, err := r.Decode()
				require.NoError(t, err)
				firstPartitions[req.(*kmsg.DescribeProducersRequest).Topics[0].Partitions[0]] = true
			}
		}
		require.Equal(t, map[int32]bool{0: true}, firstPartitions)
	})
}

func TestSearchForAProducerIgnoresTopicsThatAreCreatedMeanwhile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := startWithLargeTopic(t)
		listings := 0
		e.fault(metadata, faultnet.Rewrite, times(faultnet.Forever), edit(func(req kmsg.Request, resp kmsg.Response) {
			if req.(*kmsg.MetadataRequest).Topics != nil {
				return
			}
			listings++
			topics := &resp.(*kmsg.MetadataResponse).Topics
			created := (*topics)[0]
			created.Topic = new(fmt.Sprint("unknown to its leader ", listings))
			*topics = append(*topics, created)
		}))

		_, err := e.c.ProducerStates(within(t), never, 7)
		require.NoError(t, err)
		require.Equal(t, 2, listings)
	})
}
