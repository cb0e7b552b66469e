package main

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/outage"
)

func TestRebalancesRepeatNoWork(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		slow := func(ctx context.Context, r *kgo.Record) (*kgo.Record, error) {
			<-time.After(900 * time.Millisecond) // so that rebalances begin during batches
			return billOrder(ctx, r)
		}
		var workers []*worker
		for i := range 4 {
			e.order(8)
			workers = append(workers, e.start(fmt.Sprint("biller-", i), slow))
			bubble.Pass(moment)
			e.order(8)
			bubble.Pass(3 * moment)
			if i >= 2 {
				require.NoError(t, workers[i-2].stop()) // while it is idle, because a shutdown abandons the current batch
				e.order(8)                              // the others learn of the rebalance during these batches
				bubble.Pass(3 * moment)
			}
		}
		bubble.Pass(2 * moment)
		e.requireOneBillEach()
		calls := 0
		for _, w := range workers {
			require.Positive(t, w.calls.Load())
			calls += int(w.calls.Load())
		}
		require.Len(t, e.orders, calls)
	})
}

// The zombie still sends heartbeats, so only the rebalance timeout removes it from the group.
func TestZombieThatBlocksARebalanceCommitsNothingAndRejoins(t *testing.T) {
	withEnv(t, func(t *testing.T, e *env) {
		e.order(8)
		stall := sync.OnceFunc(func() { <-time.After(90 * time.Second) })
		zombie := e.start("biller", func(ctx context.Context, r *kgo.Record) (*kgo.Record, error) {
			stall()
			return billOrder(ctx, r)
		})
		bubble.Pass(moment)
		other := e.start("other", billOrder)
		bubble.Pass(outage.PastTimeouts)
		e.requireOneBillEach()
		bubble.Pass(30 * time.Second)
		require.Positive(t, zombie.calls.Load())
		e.requireOneBillEach()

		require.NoError(t, other.stop())
		e.order(8)
		bubble.Pass(2 * moment)
		require.NoError(t, zombie.stop())
		e.requireOneBillEach()
	})
}
