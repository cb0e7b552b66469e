package txntest_test

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// smallFetcher fetches from the start of the topic "backlog". Each response has room for one batch.
type smallFetcher struct {
	raw *raw
	req *kmsg.FetchRequest
}

func newSmallFetcher(t *testing.T, c *txntest.Cluster, sessionEpoch int32) smallFetcher {
	t.Helper()
	req := kmsg.NewPtrFetchRequest()
	req.MaxBytes = 1
	req.SessionEpoch = sessionEpoch
	return smallFetcher{newRaw(t, c, ""), req}
}

// fetch sends a request that lists some partitions, and returns the partition that gets records, or -1.
func (f smallFetcher) fetch(listed ...int32) int {
	f.req.Topics = []kmsg.FetchRequestTopic{{Topic: "backlog"}}
	for _, partition := range listed {
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = partition
		p.PartitionMaxBytes = math.MaxInt32
		f.req.Topics[0].Partitions = append(f.req.Topics[0].Partitions, p)
	}
	resp := f.raw.call(capped{f.req, 11}).(*kmsg.FetchResponse)
	f.req.ForgottenTopics = nil
	if resp.SessionID != 0 {
		f.req.SessionID = resp.SessionID
		f.req.SessionEpoch++
	}
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			if len(rp.RecordBatches) > 0 {
				return int(rp.Partition)
			}
		}
	}
	return -1
}

func TestOnlyFetchSessionsRotatePartitions(t *testing.T) {
	t.Parallel()
	oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
		writer := kgoClient(t, c, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		write := func(partition int32) {
			require.NoError(t, writer.ProduceSync(t.Context(), &kgo.Record{Topic: "backlog", Partition: partition}).FirstErr())
		}
		for partition := range int32(3) {
			write(partition)
		}

		f := newSmallFetcher(t, c, 0)
		require.Equal(t, 0, f.fetch(3, 0, 1, 2))
		require.Equal(t, 0, f.fetch(0), "the first response does not rotate")
		require.Equal(t, 1, f.fetch(0), "a served partition goes last, although the request lists it")
		write(3)
		require.Equal(t, 3, f.fetch(1), "a partition without records keeps its place")
		f.req.ForgottenTopics = []kmsg.FetchRequestForgottenTopic{{Topic: "backlog", Partitions: []int32{2}}}
		require.Equal(t, 0, f.fetch(), "a forgotten partition is not served")
		require.Equal(t, []int{1, 3, 0, 2}, []int{f.fetch(2), f.fetch(), f.fetch(), f.fetch()}, "an added partition goes last")

		f = newSmallFetcher(t, c, -1)
		for range 3 {
			require.Equal(t, 2, f.fetch(2, 1, 0), "without a session, the request sets the order")
		}
	}, txntest.SeedTopics(4, "backlog"))
}
