package txnloop_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
)

func TestPauseBeforeRun(t *testing.T) {
	on(t, append([]setup{withClaims}, embeddedGroups...), 2, func(k *kit) {
		k.produce(10)
		var log callLog
		p := k.process().create(k.source(), log.wrap(k.mirror), txnloop.Members(2))
		p.Pause()
		require.True(k, p.Status().Paused)
		p.start()
		k.pass(time.Minute)
		require.Zero(k, log.count())
		st := p.Status()
		require.True(k, st.Paused)
		require.Equal(k, !k.share, st.Ready, "a share group is joined by the first fetch")
		require.NoError(k, st.Err)
		p.Resume()
		require.False(k, p.Status().Paused)
		k.finished()
		require.Empty(k, p.failures)
	})
}

func TestPauseFromTheHandlerCommitsItsCallAndStartsNoOther(t *testing.T) {
	for _, concurrency := range []int{1, 3} {
		t.Run(fmt.Sprint("concurrency ", concurrency), func(t *testing.T) {
			on(t, append([]setup{withClaims, withKIP1289}, embeddedGroups...), 1, func(k *kit) {
				k.produce(10)
				var log callLog
				p := k.process()
				p.run(k.source(), log.wrap(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
					if k.pass(time.Millisecond); number(recs[0]) < concurrency {
						p.Pause()
					}
					return k.mirror(ctx, tx, recs)
				}), txnloop.MaxRecords(1), txnloop.CommitEvery(time.Minute), txnloop.Concurrency(concurrency))
				k.pass(5 * time.Second)
				require.Len(k, k.read(k.out), concurrency)
				k.pass(time.Minute)
				require.Equal(k, concurrency, log.count())
				p.Resume()
				k.finished()
				require.Len(k, log.all(), 10)
				require.Empty(k, p.failures)
			})
		})
	}
}

// The pause outlasts the lock duration and the session timeout several times over.
func TestPausedMemberKeepsItsLocks(t *testing.T) {
	on(t, []setup{withClaims, withKIP1289}, 1, func(k *kit) {
		k.produce(5)
		var recovered atomic.Bool
		p := k.run(retriable(k.failing(func(int) bool { return !recovered.Load() })))
		p.awaitFailure("handle")
		p.Pause()
		other := k.run(k.mirror)
		k.pass(2 * time.Minute)
		require.Zero(k, other.Stats().Records)
		recovered.Store(true)
		p.Resume()
		k.finished()
		require.EqualValues(k, 5, p.Stats().Records)
	})
}

func TestPausedMemberTakesPartInRebalancesAndStops(t *testing.T) {
	on(t, embeddedGroups, 2, func(k *kit) {
		p := k.run(k.mirror)
		p.awaitPartitions(2)
		p.Pause()
		k.produce(10)
		other := k.run(k.mirror)
		other.awaitRecords(5)
		k.pass(reportLimit)
		require.EqualValues(k, 5, p.Status().Partitions[0].Lag)
		require.NoError(k, p.Status().Err)
		require.NoError(k, p.stop())
		require.Zero(k, p.Stats().Records)
		k.finished()
	})
}

func TestPauseDoesNotCountTowardRetryFor(t *testing.T) {
	on(t, []setup{cooperative, withClaims}, 2, func(k *kit) {
		var recovered atomic.Bool
		p := k.run(oneByOne(k.failing(func(n int) bool { return n == 0 && !recovered.Load() })), txnloop.RetryFor(20*time.Second), txnloop.DeadLetters(k.letters))
		work := func() {
			for range 5 {
				k.produce(2)
				k.pass(time.Second)
			}
		}
		work()
		p.Pause()
		k.pass(time.Minute)
		p.Resume()
		work()
		recovered.Store(true)
		k.finished()
	})
}
