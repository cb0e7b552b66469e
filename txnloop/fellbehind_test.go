package txnloop_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func TestBacklogThatWaitsForItsFirstTurnIsNotReset(t *testing.T) {
	const partitions, batch, batches = 30, 50, 4
	on(t, []setup{cooperative}, partitions, func(k *kit) {
		firstBatches := kadm.Offsets{}
		for i := range int32(partitions) {
			for range batches {
				k.upload(i, batch, nil)
			}
			firstBatches.AddOffset(k.in, i, batch, -1)
		}
		var live atomic.Int64
		source := k.consumerGroup(kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()),
			kgo.FetchMaxPartitionBytes(500), kgo.FetchMaxBytes(1500))
		k.process().run(source, txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			if k.pass(100 * time.Millisecond); r.Offset >= batch {
				live.Add(1)
			}
			return nil
		}), txnloop.MaxBufferedBytes(100_000), txnloop.MaxRecords(20))
		k.pass(20 * time.Second)
		_, err := k.admin.DeleteRecords(k.Context(), firstBatches)
		require.NoError(k, err)
		k.pass(11 * time.Minute)
		require.EqualValues(k, partitions*batch*(batches-1), live.Load())
	})
}

// runIntoRewind runs a loop in which partition 0 fails from an offset on, and has given up its place to a backlog in
// partition 1. It returns how often each offset has succeeded, and a function that ends the failure.
func (k *kit) runIntoRewind(p *process, from int64, opts ...kgo.Opt) (seen *[300]atomic.Int64, mend func()) {
	seen = new([300]atomic.Int64)
	var isMended atomic.Bool
	k.upload(0, len(seen), nil)
	p.run(k.consumerGroup(append(opts, kgo.FetchMaxPartitionBytes(1), kgo.FetchMaxBytes(1))...),
		txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			switch {
			case r.Partition > 0:
				k.pass(10 * time.Millisecond)
			case r.Offset >= from && !isMended.Load():
				return txnloop.Retriable(errBad)
			default:
				seen[r.Offset].Add(1)
			}
			return nil
		}), txnloop.MaxBufferedBytes(20_000))
	p.awaitFailure("handle")
	for range 3 {
		k.upload(1, 300, nil)
	}
	k.pass(30 * time.Second)
	return seen, func() { isMended.Store(true) }
}

func TestResetOfAQuietPartitionIsOverriddenBesideABusyOne(t *testing.T) {
	on(t, []setup{cooperative}, 2, func(k *kit) {
		_, mend := k.runIntoRewind(k.process(), 0, kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
		k.deleteRecordsBefore(200)
		mend()
		for range 30 {
			k.upload(1, 1, nil)
			k.pass(time.Second)
		}
		require.EqualValues(k, 300, k.committed(0))
	})
}

func TestTruncationLowersAPendingRewind(t *testing.T) {
	on(t, []setup{{name: "two brokers", cluster: []txntest.Opt{txntest.NumBrokers(2)}}}, 2, func(k *kit) {
		require.NoError(k, k.embedded.MoveLeader(k.in, 0, 0))
		p := k.process()
		seen, mend := k.runIntoRewind(p, 50)
		truncation := p.rewriteResponses(kmsg.OffsetForLeaderEpoch, func(_ kmsg.Request, resp kmsg.Response) {
			if p := &resp.(*kmsg.OffsetForLeaderEpochResponse).Topics[0].Partitions[0]; p.Partition == 0 {
				p.EndOffset = 10
			}
		})
		before := seen[20].Load()
		require.NoError(k, k.embedded.MoveLeader(k.in, 0, 1))
		k.pass(40 * time.Second)
		require.Positive(k, truncation.Hits())
		mend()
		k.pass(time.Minute)
		require.Greater(k, seen[20].Load(), before)
	})
}
