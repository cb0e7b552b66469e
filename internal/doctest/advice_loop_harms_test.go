package doctest_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func TestStartTimeOfNowSkipsAPartitionThatWasAddedWhileTheLoopWasDown(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		s, deployed := newTally(e), time.Now()
		run := func() {
			since := ifFollowed(isFollowed, deployed, time.Now())
			source := txnloop.ConsumerGroup("copy", []string{s.input}, kgo.ConsumeStartOffset(kgo.NewOffset().AfterMilli(since.UnixMilli())))
			loop, err := txnloop.New(e.nc, source, txnloop.Each(billInLoop))
			require.NoError(t, err)
			require.NoError(t, loop.Run(e.timeout(10*time.Second)))
		}
		run()
		added, err := s.admin().CreatePartitions(t.Context(), 1, s.input)
		require.NoError(t, err)
		require.NoError(t, added.Error())
		s.put(&kgo.Record{Topic: s.input, Partition: 1, Value: []byte("tea")})
		time.Sleep(time.Second) // the bubble's clock
		run()
		e.requireCommitted("bills", ifFollowed(isFollowed, []string{"tea"}, nil)...)
	}, txntest.SeedTopics(1, "clicks"))
}

func TestPlainReadyPassesARestoringPodButTheStricterProbeDoesNot(t *testing.T) {
	withCluster(t, func(t *testing.T, e *env) {
		s := newTally(e)
		s.click(0, "a")
		s.click(1, "b")
		require.True(t, s.startPod().becomesReady(2*time.Minute))
		release := s.holdRestores(2)
		next := s.startPod()
		isReady, status, restoring := next.becomesReady(2*time.Minute), next.loop.Status(), restoringIn(next)
		release()
		require.Equal(t, 1, restoring)
		require.True(t, status.Ready)
		require.False(t, isReady)
		require.True(t, next.becomesReady(2*probePeriod))
	}, txntest.SeedTopics(2, "clicks"))
}

func TestRejectSparesAPartitionTheWaitForRetryFor(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("garbage", "tea")
		began := time.Now()
		var waited time.Duration
		loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup("billing", []string{"orders"}),
			txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				switch {
				case string(r.Value) == "tea":
					waited = time.Since(began)
					return billInLoop(ctx, tx, r)
				case isFollowed:
					tx.Reject(r, errBadOrder)
					return nil
				}
				return errBadOrder
			}), txnloop.DeadLetters("bad-orders"))
		require.NoError(t, err)
		require.NoError(t, loop.Run(e.timeout(ifFollowed(isFollowed, 10*time.Second, 3*time.Minute))))
		require.Equal(t, !isFollowed, waited >= time.Minute, "the next order has waited for %v", waited)
		e.requireCommitted("bills", "tea")
		e.requireCommitted("bad-orders", "garbage")
	})
}
