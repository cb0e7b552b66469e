package doctest_test

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func (e *env) runOnOrdersFor(d time.Duration, handle txnloop.Handler, opts ...txnloop.Opt) {
	loop, err := txnloop.New(e.nc, txnloop.ConsumerGroup("billing", []string{"orders"}), handle, opts...)
	require.NoError(e.t, err)
	require.NoError(e.t, loop.Run(e.timeout(d)))
}

func TestHopelessRecordHoldsUpItsPartitionUnlessItIsRejected(t *testing.T) {
	for _, failure := range []error{state.ErrNoKey, txnloop.Retriable(errors.New("declined"))} {
		besideItsOmission(t, func(_ *testing.T, e *env, isFollowed bool) {
			e.write("hopeless", "tea")
			e.runOnOrdersFor(10*time.Second, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				switch {
				case string(r.Value) == "tea":
					tx.Produce(ctx, &kgo.Record{Topic: "bills", Value: r.Value}, nil)
				case isFollowed:
					tx.Reject(r, failure)
				default:
					return failure
				}
				return nil
			}), txnloop.DeadLetters("bad-orders"))
			e.requireCommitted("bills", ifFollowed(isFollowed, []string{"tea"}, nil)...)
		})
	}
}

func TestRetryRecordIsDiscardedUnlessTheHandlerReturnsNil(t *testing.T) {
	besideItsOmission(t, func(_ *testing.T, e *env, isFollowed bool) {
		e.write("tea")
		e.runOnOrdersFor(10*time.Second, txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			tx.Produce(ctx, &kgo.Record{Topic: "retries", Value: r.Value}, nil)
			return ifFollowed(isFollowed, nil, errDown)
		}))
		e.requireCommitted("retries", ifFollowed(isFollowed, []string{"tea"}, nil)...)
	}, txntest.SeedTopics(1, "retries"))
}

func TestShutdownInALongRunOfOneKeyRepeatsNoCallWithCommitPastGaps(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.writeKeyed("orders", "tea", append(slices.Repeat([]string{"hot"}, 30), "other")...)
		var calls atomic.Int32
		handle := txnloop.Each(func(ctx context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			if string(r.Key) == "other" {
				calls.Add(1)
			}
			wait.Sleep(ctx, time.Second)
			return ctx.Err()
		})
		opts := append(ifFollowed(isFollowed, []txnloop.Opt{txnloop.CommitPastGaps()}, nil), txnloop.Concurrency(4))
		e.runOnOrdersFor(8*time.Second, handle, opts...)
		require.EqualValues(t, 1, calls.Load())
		e.runOnOrdersFor(time.Minute, handle, opts...)
		require.EqualValues(t, ifFollowed(isFollowed, 1, 2), calls.Load())
	})
}

// TestARolloutWaitsForEachPodsFirstRestores has the same rollout behind the advised probe.
func TestRolloutBehindReadyAloneRestoresAllPartitionsTogether(t *testing.T) {
	const partitions = 4
	withCluster(t, func(t *testing.T, e *env) {
		s := newTally(e)
		old := []*pod{s.startPod(), s.startPod()}
		require.True(t, old[0].becomesReady(2*time.Minute))
		release := s.holdRestores(partitions)
		defer release()
		var pods []*pod
		for _, replaced := range old {
			next := s.startPod()
			next.isGood = func(status txnloop.Status) bool { return status.Ready }
			require.True(t, next.becomesReady(time.Minute))
			replaced.stop()
			pods = append(pods, next)
		}
		time.Sleep(30 * time.Second) // the bubble's clock
		require.Equal(t, partitions, restoringIn(pods...))
	}, txntest.SeedTopics(partitions, "clicks"))
}
