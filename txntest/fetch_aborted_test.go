package txntest_test

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txntest"
)

// abortThenCommit writes the value "aborted" in one transaction, and "committed" in the next.
func abortThenCommit(t *testing.T, opts []kgo.Opt, topic string, partition int32) {
	t.Helper()
	w, err := kgo.NewClient(append(opts, kgo.TransactionalID("id"), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(t, err)
	defer w.Close()
	transact := func(value string, outcome kgo.TransactionEndTry) {
		require.NoError(t, w.BeginTransaction())
		require.NoError(t, w.ProduceSync(t.Context(), &kgo.Record{Topic: topic, Partition: partition, Value: []byte(value)}).FirstErr())
		require.NoError(t, w.EndTransaction(t.Context(), outcome))
	}
	transact("aborted", kgo.TryAbort)
	transact("committed", kgo.TryCommit)
}

// firstWithSmallFetches returns the first value that a read_committed consumer gets from the topic t, one batch per Fetch.
func firstWithSmallFetches(t *testing.T, opts []kgo.Opt) string {
	t.Helper()
	consumer, err := kgo.NewClient(append(opts, kgo.ConsumeTopics("t"), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxBytes(1))...)
	require.NoError(t, err)
	defer consumer.Close()
	fetches := consumer.PollRecords(ctxOf(t), 1)
	require.NoError(t, fetches.Err())
	return string(fetches.Records()[0].Value)
}

func TestSmallFetchesHideAbortedRecords(t *testing.T) {
	t.Parallel()
	oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
		abortThenCommit(t, c.Opts(), "t", 0)
		require.Equal(t, "committed", firstWithSmallFetches(t, c.Opts()))
	})
}

// The request returns to its first topic, as a fetch session may. The partition that reaches the limit is
// then not always the last one in the response.
func TestFetchListsAbortedTransactionsAtEverySizeLimit(t *testing.T) {
	t.Parallel()
	oneNodeInBubble(t, func(t *testing.T, c *txntest.Cluster) {
		req := kmsg.NewPtrFetchRequest()
		req.IsolationLevel = 1
		for i, topic := range []string{"a", "b", "a"} {
			p := kmsg.NewFetchRequestTopicPartition()
			p.Partition, p.PartitionMaxBytes = int32(i), math.MaxInt32
			req.Topics = append(req.Topics, kmsg.FetchRequestTopic{Topic: topic, Partitions: []kmsg.FetchRequestTopicPartition{p}})
			abortThenCommit(t, c.Opts(), topic, p.Partition)
		}
		r := newRaw(t, c, "")
		withBatches := 0
		for req.MaxBytes = 100; req.MaxBytes <= 1000; req.MaxBytes += 50 {
			size := 0
			withBatches = 0
			for _, rt := range r.call(capped{req, 11}).(*kmsg.FetchResponse).Topics {
				for _, rp := range rt.Partitions {
					if len(rp.RecordBatches) > 0 {
						require.Len(t, rp.AbortedTransactions, 1, "partition %d with MaxBytes %d", rp.Partition, req.MaxBytes)
						size += len(rp.RecordBatches)
						withBatches++
					}
				}
			}
			require.LessOrEqual(t, size, int(req.MaxBytes))
		}
		require.Equal(t, 3, withBatches, "the largest limit reaches every partition")
	}, txntest.SeedTopics(3, "a", "b"))
}

// Once this test fails, the proxy no longer needs restoreAborted.
func TestKfakeOmitsAbortedTransactionsAtMaxBytes(t *testing.T) {
	t.Parallel()
	k, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "t"))
	require.NoError(t, err)
	defer k.Close()
	opts := []kgo.Opt{kgo.SeedBrokers(k.ListenAddrs()...)}
	abortThenCommit(t, opts, "t", 0)
	require.Equal(t, "aborted", firstWithSmallFetches(t, opts))
}
