package txntest_test

import (
	"crypto/rand"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txntest"
)

const quotaRate = 2000

func TestFetchOverQuota(t *testing.T) {
	t.Parallel()
	t.Run("embedded", func(t *testing.T) {
		c, name := txntest.NewCluster(t, txntest.NumBrokers(1)), kafkatest.UniqueID(t)
		c.SetFetchQuota(name, quotaRate)
		limited := fetchOverQuota(t, c.Opts(), 0, name)
		c.SetFetchQuota(name, 0)
		require.Len(t, limited.fetchLog(1).Topics, 1)
	})
	t.Run("Kafka 4.4.0", func(t *testing.T) {
		kafkatest.Needs(t, kafkatest.ModeledByTxntest)
		opts, name := kafkatest.Shared(t, kafkatest.Latest()).Opts(), kafkatest.UniqueID(t)
		cl, err := kgo.NewClient(opts...)
		require.NoError(t, err)
		defer cl.Close()
		altered, err := kadm.NewClient(cl).AlterClientQuotas(t.Context(), []kadm.AlterClientQuotaEntry{{
			Entity: kadm.ClientQuotaEntity{{Type: "client-id", Name: &name}},
			Ops:    []kadm.AlterClientQuotaOp{{Key: "consumer_byte_rate", Value: quotaRate}},
		}})
		require.NoError(t, err)
		require.NoError(t, altered[0].Err)
		fetchOverQuota(t, opts, 1, name)
	})
}

// fetchOverQuota uses name for the topic, the group and the client ID. A broker that knows the topic
// also knows the quota, which is older.
func fetchOverQuota(t *testing.T, opts []kgo.Opt, node int, name string) *sharer {
	t.Helper()
	groupConfigs(t, opts, name, map[string]string{"share.auto.offset.reset": "earliest", "share.record.lock.duration.ms": "60000"})
	createTopic(t, opts, name)
	limited := shareOn(t, append(slices.Clip(opts), kgo.ClientID(name)), node, name, name)
	other := shareOn(t, opts, node, name, name)
	produceTo(t, opts, name, 0, "small")
	require.Equal(t, []got{{0, 0, 0, 1}}, limited.await())

	large := make([]byte, 13*quotaRate) // more than any window allows, which is shorter than 12 s
	_, _ = rand.Read(large)
	produceTo(t, opts, name, 0, string(large))
	resp := limited.tryFetch(limited.next, func(req *kmsg.ShareFetchRequest) {
		req.MaxWaitMillis = 20_000
		req.Topics[0].Partitions[0].AcknowledgementBatches = []kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch{{AcknowledgeTypes: []int8{accept}}}
	})
	limited.next++
	require.Zero(t, resp.ErrorCode)
	require.Positive(t, resp.ThrottleMillis)
	require.Empty(t, acquired(resp))
	require.Len(t, resp.Topics, 1, "the result of the acknowledgement")
	require.Zero(t, resp.Topics[0].Partitions[0].AcknowledgeErrorCode)

	other.fetchesNothing()
	require.Zero(t, limited.ack(one(1, release)))
	require.Equal(t, []got{{0, 1, 1, 2}}, other.await(), "the throttled fetch was the first delivery")

	plain := limited.fetchLog(1)
	require.Zero(t, plain.ErrorCode)
	require.Positive(t, plain.ThrottleMillis)
	require.Empty(t, plain.Topics)
	return limited
}

// fetchLog sends a plain Fetch for partition 0.
func (s *sharer) fetchLog(offset int64) *kmsg.FetchResponse {
	s.t.Helper()
	p := kmsg.NewFetchRequestTopicPartition()
	p.FetchOffset, p.PartitionMaxBytes = offset, 1<<20
	req := kmsg.NewPtrFetchRequest()
	req.Topics = []kmsg.FetchRequestTopic{{Topic: s.topic, TopicID: s.id, Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	return s.call(req).(*kmsg.FetchResponse)
}
