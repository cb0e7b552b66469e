package txnloop_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

// failingBelow is mirror, except that a call with one of the first n partitions fails after some time.
func (k *kit) failingBelow(n int32, after time.Duration) txnloop.Handler {
	return func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
		if slices.ContainsFunc(recs, func(r *kgo.Record) bool { return r.Partition < n }) {
			k.pass(after)
			return txnloop.Retriable(errBad)
		}
		return k.mirror(ctx, tx, recs)
	}
}

// requireCommitsWithin checks how long each of 20 new records in a partition takes.
func (k *kit) requireCommitsWithin(p *process, partition int32, limit time.Duration) {
	k.Helper()
	before := p.Stats().Records
	for i := range int64(20) {
		k.upload(partition, 1, nil)
		k.pass(limit)
		require.Equal(k, before+i+1, p.Stats().Records)
		k.pass(time.Duration(i) * 170 * time.Millisecond)
	}
}

// runAtFullSpeed returns a loop whose fetches have grown to MaxRecords.
func (k *kit) runAtFullSpeed(h txnloop.Handler, opts ...txnloop.Opt) *process {
	k.Helper()
	k.upload(int32(k.partitions-1), 20, nil)
	p := k.run(h, opts...)
	p.awaitRecords(20)
	return p
}

func TestFailingSharePartitionDelaysNoOther(t *testing.T) {
	for name, tc := range map[string]struct {
		call           time.Duration
		isEach, isCold bool
	}{
		"batches":                {},
		"batches from the start": {isCold: true},
		"slow batches":           {call: 3 * time.Second},
		"each":                   {isEach: true},
		"each from the start":    {isEach: true, isCold: true},
		"slow each":              {isEach: true, call: 3 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			serialAndConcurrent(t, []setup{withClaims, withKIP1289}, 2, func(k *kit, concurrency txnloop.Opt) {
				h, run := k.failingBelow(1, tc.call), k.runAtFullSpeed
				if tc.isEach {
					h = oneByOne(h)
				}
				if tc.isCold {
					run = k.run
				}
				p := run(h, concurrency)
				k.upload(0, 10_000, nil)
				p.awaitFailure("handle")
				k.requireCommitsWithin(p, 1, 2*time.Second+tc.call)
			})
		})
	}
}

func TestManyFailingSharePartitionsDelayNoOther(t *testing.T) {
	serialAndConcurrent(t, []setup{withClaims.onThreeBrokers()}, 13, func(k *kit, concurrency txnloop.Opt) {
		p := k.runAtFullSpeed(k.failingBelow(12, 0), concurrency)
		for partition := range int32(12) {
			k.upload(partition, 600, nil)
		}
		k.pass(time.Minute) // until each has failed, this looks like an outage
		k.requireCommitsWithin(p, 12, 2*time.Second)
	})
}

func TestSharePartitionThatFailsInPartDelaysNoOther(t *testing.T) {
	serialAndConcurrent(t, []setup{withClaims}, 2, func(k *kit, concurrency txnloop.Opt) {
		var handled atomic.Int64
		k.runAtFullSpeed(txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			if r.Partition == 1 {
				handled.Store(int64(number(r)))
			} else if r.Offset%2 == 0 {
				return txnloop.Retriable(errBad)
			}
			return nil
		}), concurrency)
		k.upload(0, 2000, nil)
		for range 15 {
			k.upload(1, 1, nil)
			k.pass(2 * time.Second)
			require.EqualValues(k, k.sent-1, handled.Load())
		}
	})
}

// A skipped partition is not in the share session. If its locks expired, the group would drop its records.
func TestSkippedSharePartitionKeepsItsLocks(t *testing.T) {
	on(t, []setup{withClaims, withKIP1289, kafkaShare}, 2, func(k *kit) {
		const lock = 4 * time.Second
		k.config(map[string]string{"share.delivery.count.limit": "2", "share.record.lock.duration.ms": "4000"})
		var isRepaired atomic.Bool
		isBad := func(n int) bool { return n >= 20 && n < 1020 && !isRepaired.Load() }
		p := k.runAtFullSpeed(retriable(k.failing(isBad)), txnloop.DeadLetters(k.letters))
		k.upload(0, 1000, nil)
		p.awaitFailure("handle")
		for began := time.Now(); time.Since(began) < 3*lock; {
			k.upload(1, 1, nil)
			k.eventually("the healthy record is committed", func() bool { return p.Stats().Records == int64(k.sent-1000) })
		}
		isRepaired.Store(true)
		k.finished()
	})
}

func TestOutageLocksFewRecordsOfEachPartition(t *testing.T) {
	serialAndConcurrent(t, []setup{withClaims}, 6, func(k *kit, concurrency txnloop.Opt) {
		p := k.runAtFullSpeed(k.failing(func(n int) bool { return n >= 20 }), concurrency, txnloop.DeadLetters(k.letters), txnloop.RetryFor(time.Second))
		k.produce(3600)
		k.pass(2 * time.Minute)
		require.NoError(k, p.stop())
		require.Empty(k, k.read(k.letters))
		require.LessOrEqual(k, k.deliver(3600), 500+6*32)
	})
}

func TestShareFetchDoesNotGrowInAnOutage(t *testing.T) {
	serialAndConcurrent(t, []setup{withClaims}, 1, func(k *kit, concurrency txnloop.Opt) {
		k.produce(600)
		var fetched fetchCounter
		var handled atomic.Int64
		p := k.process()
		p.nc = k.client(kgo.WithLogger(&p.log), kgo.WithHooks(&fetched))
		p.run(k.source(), txnloop.Each(func(_ context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			if r.Offset > handled.Load() {
				handled.Store(r.Offset)
			}
			return txnloop.Retriable(errBad)
		}), concurrency)
		for range 200 {
			k.pass(time.Second)
			require.LessOrEqual(k, fetched.records.Load()-handled.Load(), int64(32), "locked records that have not run")
		}
		require.Greater(k, fetched.records.Load(), int64(64))
	})
}

// A fetch that skipped the busy partition would wait half a second for the idle one.
func TestSharePartitionThatSucceedsIsNotSkipped(t *testing.T) {
	for name, bad := range map[string][]int{"healthy": nil, "one failing record": {20}} {
		t.Run(name, func(t *testing.T) {
			serialAndConcurrent(t, []setup{withClaims}, 2, func(k *kit, concurrency txnloop.Opt) {
				p := k.runAtFullSpeed(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
					k.pass(time.Millisecond)
					return retriable(k.failing(oneOf(bad...)))(ctx, tx, recs)
				}, concurrency, txnloop.MaxRecords(20))
				k.upload(0, 1, nil)
				k.pass(5 * time.Second)
				k.upload(0, 400, nil)
				k.pass(2 * time.Second)
				require.EqualValues(k, k.sent-len(bad), p.Stats().Records)
			})
		})
	}
}
