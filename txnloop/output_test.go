package txnloop_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

func TestProducedRecordAndItsBytesCanBeReused(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(300)
		out := &kgo.Record{Topic: k.out, Headers: []kgo.RecordHeader{{Key: "n"}, {Key: "null"}, {Key: "empty", Value: []byte{}}}}
		k.run(txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			out.Value = append(out.Value[:0], r.Value...)
			out.Key, out.Headers[0].Value = out.Value, out.Value
			tx.Produce(ctx, out, nil)
			return nil
		}))
		k.finished()
		for _, r := range k.records(k.out) {
			require.Equal(k, r.Value, r.Key)
			require.Equal(k, []kgo.RecordHeader{{Key: "n", Value: r.Value}, {Key: "null"}, {Key: "empty", Value: []byte{}}}, r.Headers)
		}
	})
}

// New rejects kgo.ManualFlushing by its name, which a wrapper hides.
func TestWrappedManualFlushingLosesNoOutput(t *testing.T) {
	type wrapped struct{ kgo.ProducerOpt }
	on(t, []setup{cooperative, withClaims}, 1, func(k *kit) {
		k.produce(10)
		k.run(txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: r.Value}, func(*kgo.Record, error) {})
			return nil
		}), txnloop.ProducerOpts(wrapped{kgo.ManualFlushing()}, kgo.MaxBufferedRecords(2)))
		k.finished()
	})
}

func TestPromiseGetsTheCallersRecordWithItsOffset(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(3)
		written := make(chan *kgo.Record, 3)
		k.run(txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			out := &kgo.Record{Value: r.Value}
			tx.Produce(ctx, out, func(got *kgo.Record, _ error) {
				assert.Same(k, out, got)
				written <- got
			})
			return nil
		}), txnloop.ProducerOpts(kgo.DefaultProduceTopic(k.out)))
		k.finished()
		for _, want := range k.records(k.out) {
			got := <-written
			require.Equal(k, want.Offset, got.Offset)
			require.Equal(k, k.out, got.Topic)
		}
	})
}

// fanOut produces n records of 64 KiB to the topic "tenant".
func fanOut(ctx context.Context, tx *txnloop.Tx, n int, produced func(), promise func(*kgo.Record, error)) {
	value := make([]byte, 64<<10)
	for range n {
		tx.Produce(ctx, &kgo.Record{Topic: "tenant", Value: value}, promise)
		produced()
	}
}

func TestOutputCountsWhileItsCallRuns(t *testing.T) {
	on(t, []setup{cooperative, withClaims}, 2, func(k *kit) {
		const limit, perCall = 32, 16 // records of 64 KiB
		k.createTenantTopic()
		k.produce(16)
		var held atomic.Int64
		var log callLog
		k.run(log.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			fanOut(ctx, tx, perCall, func() { assert.LessOrEqual(k, held.Add(1), int64(limit+perCall)) }, func(*kgo.Record, error) { held.Add(-1) })
			k.pass(100 * time.Millisecond)
			return k.mirror(ctx, tx, recs)
		}), txnloop.Concurrency(8), txnloop.MaxBufferedBytes(limit*64<<10))
		k.finished()
		require.Equal(k, 16, log.count())
	})
}

// The call of 1 takes the lock and waits for room, which only the call of 0 can make.
func TestCallThatWaitsForRoomUnderALockIsRetried(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.createTenantTopic()
		k.produce(2)
		lock, taken := make(chan struct{}, 1), make(chan struct{})
		markTaken := sync.OnceFunc(func() { close(taken) })
		p := k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if number(recs[0]) == 0 {
				<-taken
			}
			lock <- struct{}{}
			defer func() { <-lock }()
			markTaken()
			fanOut(ctx, tx, 8, func() {}, nil)
			assert.NotErrorIs(k, ctx.Err(), context.DeadlineExceeded)
			return k.mirror(ctx, tx, recs)
		}, txnloop.Concurrency(2), txnloop.MaxBufferedBytes(100_000))
		k.finished()
		require.Len(k, k.records("tenant"), 16)
		require.Empty(k, p.failed("handle"))
	})
}

func TestOutputTooLargeToHoldGetsItsOwnTransaction(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		const large = 1040
		k.createTenantTopic()
		k.produce(6)
		var written, dropped atomic.Int64
		var log callLog
		k.run(log.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			if number(recs[0]) == 3 {
				fanOut(ctx, tx, large, func() {}, func(_ *kgo.Record, err error) {
					if err == nil {
						written.Add(1)
					} else if assert.ErrorIs(k, err, kgo.ErrAborting) {
						dropped.Add(1)
					}
				})
			}
			return k.mirror(ctx, tx, recs)
		}), txnloop.Concurrency(4))
		k.finished()
		require.ElementsMatch(k, []int{0, 1, 2, 3, 3, 4, 5}, log.all())
		require.EqualValues(k, large, written.Load())
		require.EqualValues(k, large, dropped.Load())
	})
}

// docs/reference/txnloop.md advises against waiting for a promise in the handler.
func TestHandlerThatWaitsForAPromiseNeverFinishes(t *testing.T) {
	followedAndIgnored(t, cooperative, 1, func(k *kit, isFollowed bool) {
		k.produce(1)
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			written := make(chan struct{})
			tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: recs[0].Value}, func(*kgo.Record, error) { close(written) })
			if !isFollowed {
				select {
				case <-written:
				case <-ctx.Done():
				}
			}
			return ctx.Err()
		}, txnloop.HandlerTimeout(5*time.Second))
		k.pass(20 * time.Second)
		require.Equal(k, isFollowed, len(k.read(k.out)) == 1)
	})
}

// Tx's documentation advises waiting for goroutines before the handler returns.
func TestOutputOfAGoroutineIsCommittedOnlyIfTheHandlerWaitsForIt(t *testing.T) {
	followedAndIgnored(t, cooperative, 1, func(k *kit, isFollowed bool) {
		k.produce(1)
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			var work sync.WaitGroup
			work.Go(func() { assert.NoError(k, k.taking(time.Second)(ctx, tx, recs)) })
			if isFollowed {
				work.Wait()
			}
			return nil
		})
		k.pass(10 * time.Second)
		require.EqualValues(k, 1, k.committed(0))
		require.Equal(k, isFollowed, len(k.read(k.out)) == 1)
	})
}
