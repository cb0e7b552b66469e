package txnloop_test

import (
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
)

func TestPartitionWithAPostponedRecordIsFetchedBesideStoppedBacklogs(t *testing.T) {
	const backlogs = 5
	for _, stopsAt := range []time.Duration{3 * time.Second, 10 * time.Second, 24 * time.Second} {
		t.Run(fmt.Sprint(stopsAt), func(t *testing.T) {
			on(t, []setup{cooperative}, backlogs+1, func(k *kit) {
				for i := range int32(20 * backlogs) {
					k.upload(i%backlogs, 100, func(int) string { return "k" })
				}
				k.upload(backlogs, 2, strconv.Itoa)
				var isStopped atomic.Bool
				var done atomic.Int64
				source := k.consumerGroup(kgo.FetchMaxPartitionBytes(3000), kgo.FetchMaxBytes(15000))
				k.process().run(source, txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
					isBacklog := r.Partition < backlogs
					if isBacklog && isStopped.Load() {
						return txnloop.Postpone(time.Hour)
					}
					if !isBacklog && r.Offset == 0 {
						return txnloop.Postpone(time.Hour)
					}
					if k.pass(50 * time.Millisecond); !isBacklog {
						done.Add(1)
					}
					return nil
				}), txnloop.Concurrency(8), txnloop.CommitPastGaps(), txnloop.MaxBufferedBytes(300_000), txnloop.MaxRecords(20))
				k.pass(stopsAt)
				isStopped.Store(true)
				k.pass(5 * time.Second)
				for range 10 {
					k.upload(backlogs, 100, strconv.Itoa)
				}
				k.pass(time.Minute)
				require.EqualValues(k, 1001, done.Load())
			})
		})
	}
}

func TestSlowListOffsetsDelaysNoRecord(t *testing.T) {
	const backlogs = 10
	on(t, []setup{cooperative}, backlogs+1, func(k *kit) {
		p := k.process()
		p.run(k.source(), txnloop.Each(func(context.Context, *txnloop.Tx, *kgo.Record) error {
			k.pass(5 * time.Millisecond)
			return nil
		}), txnloop.MaxBufferedBytes(1<<20), txnloop.MaxRecords(20))
		p.awaitPartitions(backlogs + 1)
		p.net.Inject(faultnet.Fault{
			Key: int16(kmsg.ListOffsets), Node: faultnet.Any, Action: faultnet.Delay, Times: faultnet.Forever, Delay: time.Second,
		})
		for partition := range int32(backlogs) {
			k.upload(partition, 3000, nil)
		}
		k.pass(time.Second)
		k.upload(backlogs, 1, nil)
		began := time.Now()
		k.eventually("the live record", func() bool { return k.committed(backlogs) == 1 })
		require.Less(k, time.Since(began), 2200*time.Millisecond)
	})
}
