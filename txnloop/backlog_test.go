package txnloop_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

// A lost race between a pause and kgo's next fetch costs one part, which has about 1% of the records.
func TestBacklogBesideALivePartitionIsFetchedOnce(t *testing.T) {
	serialAndConcurrent(t, []setup{cooperative}, manyBacklogs+1, func(k *kit, concurrency txnloop.Opt) {
		fetched := k.workOffBacklogs(20*time.Millisecond, concurrency)
		require.InEpsilon(k, k.sent, fetched, 0.03)
	})
}

// A serial loop needs about four minutes for one part of each backlog. That is the wait at which partitions begin to give
// up their fetched records for others, so it depends on chance how many are fetched again.
func TestSlowBacklogDoesNotDelayALivePartition(t *testing.T) {
	serialAndConcurrent(t, []setup{cooperative}, manyBacklogs+1, func(k *kit, concurrency txnloop.Opt) {
		k.workOffBacklogs(50*time.Millisecond, concurrency)
	})
}

const manyBacklogs = 30

// workOffBacklogs runs a loop on backlogs that take many responses, and far exceed the buffer. It checks that the last
// partition stays live, and that memory is limited. It returns how many records the loop has fetched.
func (k *kit) workOffBacklogs(recordTime time.Duration, concurrency txnloop.Opt) int64 {
	for partition := range int32(manyBacklogs) {
		for range 8 {
			k.upload(partition, 50, nil)
		}
	}
	var fetched fetchCounter
	source := k.consumerGroup(kgo.WithHooks(&fetched), kgo.FetchMaxPartitionBytes(1500), kgo.FetchMaxBytes(8000))
	p := k.process().run(source, txnloop.Each(func(context.Context, *txnloop.Tx, *kgo.Record) error {
		k.pass(recordTime)
		return nil
	}), concurrency, txnloop.MaxBufferedBytes(300_000), txnloop.MaxRecords(20))
	p.awaitPartitions(manyBacklogs + 1)
	k.pass(2 * time.Second)
	k.requireIsolated(manyBacklogs)
	require.Less(k, fetched.records.Load()-p.Stats().Records, int64(3000), "it holds more than the buffer and a response for each broker")
	k.pass(time.Duration(k.sent)*recordTime + time.Minute)
	require.EqualValues(k, k.sent, p.Stats().Records)
	return fetched.records.Load()
}

func TestLogNamesCommitPastGapsOnlyIfGapsKeepCallsIdle(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		keyOf func(int) string
		opts  []txnloop.Opt
		lines int
	}{
		"every tenth has one key": {everyTenth, nil, 1},
		"with the option":         {everyTenth, []txnloop.Opt{txnloop.CommitPastGaps()}, 0},
		"all have one key":        {func(int) string { return "hot" }, nil, 0},
		"keys differ":             {func(n int) string { return fmt.Sprint(n) }, nil, 0},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				k.upload(0, 5000, c.keyOf)
				p := k.run(k.taking(200*time.Millisecond), append(c.opts, txnloop.Concurrency(64))...)
				k.pass(80 * time.Second)
				require.Len(k, p.said("CommitPastGaps lets"), c.lines)
				require.Empty(k, p.failed("close gaps"))
				require.NoError(k, p.Status().Err)
			})
		})
	}
}

// The records of a minute take more than half of the buffer.
func TestSteadyRetryTopicIsFetchedOnce(t *testing.T) {
	on(t, []setup{cooperative}, 6, func(k *kit) {
		var fetched fetchCounter
		p := k.process().run(k.consumerGroup(kgo.WithHooks(&fetched)), txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			if wait := time.Until(r.Timestamp.Add(time.Minute)); wait > 0 {
				return txnloop.Postpone(wait)
			}
			return nil
		}), txnloop.MaxBufferedBytes(400_000))
		for i := range int32(600) {
			k.upload(i%6, 4, nil)
			k.pass(250 * time.Millisecond)
		}
		k.pass(62 * time.Second)
		require.EqualValues(k, k.sent, p.Stats().Records)
		require.EqualValues(k, k.sent, fetched.records.Load())
	})
}
