package txnloop_test

import (
	"context"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

// A thread's lock and the profiler's labels belong to a goroutine, so a call that has its own inherits neither.
func TestCallInheritsNothingFromAnEarlierGoroutine(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.keys = 2
		k.produce(20)
		var goroutines sync.Map
		var hasExited atomic.Bool
		k.run(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			goroutine, _, _ := strings.Cut(string(debug.Stack()), "[")
			_, isReused := goroutines.LoadOrStore(goroutine, true)
			assert.False(k, isReused, goroutine)

			runtime.LockOSThread()
			pprof.SetGoroutineLabels(pprof.WithLabels(ctx, pprof.Labels("record", string(recs[0].Value))))
			if !hasExited.Swap(true) {
				runtime.Goexit()
			}
			return k.mirror(ctx, tx, recs)
		}, txnloop.Concurrency(2))
		k.eventually("all records are processed", func() bool { return len(k.read(k.out)) == k.sent })
	})
}

// recordPool counts the slices of records that kgo takes and returns.
type recordPool struct{ taken, returned atomic.Int64 }

func (p *recordPool) GetRecords(n int) []kgo.Record {
	p.taken.Add(1)
	return make([]kgo.Record, n)
}

func (p *recordPool) PutRecords([]kgo.Record) { p.returned.Add(1) }

// The loop needs the fetched records for retries and dead letters, so they must not go back to the pool.
func TestHandlerMayRecycleItsRecords(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(10)
		var pool recordPool
		p := k.process().run(k.consumerGroup(kgo.WithPools(&pool)), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			err := k.mirror(ctx, tx, recs)
			for _, r := range recs {
				r.Recycle()
			}
			return err
		})
		k.finished()
		require.Empty(k, p.failed("handle"))
		require.Positive(k, pool.taken.Load())
		require.Zero(k, pool.returned.Load())
	})
}
