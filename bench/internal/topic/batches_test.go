package topic_test

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

// batchSizes gets the number of records in each batch that a client reads.
type batchSizes chan int

func (c batchSizes) OnFetchBatchRead(_ kgo.BrokerMetadata, _ string, _ int32, m kgo.FetchBatchMetrics) {
	c <- m.NumRecords
}

func TestWriteBatchesWritesEachRecordOnceInBatchesOfOneSize(t *testing.T) {
	const batches, perBatch, partitions = 7, 5, 3
	sizes := make(batchSizes, batches*perBatch)
	tp, cl := newTopic(t, kgo.WithHooks(sizes))
	record := func(n int) (key, value []byte) { return []byte(strconv.Itoa(n)), []byte("one") }
	require.NoError(t, tp.WriteBatches(t.Context(), batches, perBatch, record))

	cl.AddConsumeTopics(tp.Name)
	want, got := make(map[string]int32), make(map[string]int32)
	for n := range batches * perBatch {
		want[strconv.Itoa(n)] = int32(n / perBatch % partitions)
	}
	for read := 0; read < len(want); {
		fetches := cl.PollFetches(t.Context())
		require.NoError(t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) { got[string(r.Key)] = r.Partition })
		read += fetches.NumRecords()
	}
	require.Equal(t, want, got)
	for range batches {
		require.Equal(t, perBatch, <-sizes)
	}
}
