package metrics_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnloop"
)

// calls returns the observations of the handler's histogram.
func (k *kit) calls() (seconds []float64) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, s := range k.observed {
		if s.Name == "ktxn.handler.duration" {
			require.Equal(k, []string{"g"}, s.Labels)
			seconds = append(seconds, s.Value)
		}
	}
	return seconds
}

func TestFailedCallIsTimedButItsOutputIsNotCounted(t *testing.T) {
	inBothGroups(t, func(k *kit, in txnloop.Source) {
		k.input(0, "good", "good", "fails once", "bad")
		hasFailed := false
		l := k.loopOf(in, func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			<-time.After(100 * time.Millisecond)
			if string(r.Value) == "bad" {
				tx.Reject(r, nil)
				return nil
			}
			tx.Produce(ctx, &kgo.Record{Topic: "out"}, nil)
			tx.Produce(ctx, &kgo.Record{Topic: "out"}, func(*kgo.Record, error) {})
			if string(r.Value) == "fails once" && !hasFailed {
				hasFailed = true
				return errDown
			}
			return nil
		}, txnloop.DeadLetters("letters"))
		k.requireValues(values{"records g": 4, "output_records g": 6})
		require.InDelta(k, l.Status().LastCommit.Unix(), k.gather()["last_commit.timestamp g"], 1)
		var total float64
		for _, seconds := range k.calls() {
			total += seconds
		}
		require.InDelta(k, 0.5, total, 0.001)
	})
}

func TestRebalancesGrowOnlyWhenTheGroupChanges(t *testing.T) {
	inBothGroups(t, func(k *kit, in txnloop.Source) {
		k.loop(k.nc, in, new(handler))
		k.pass(time.Minute)
		k.requireValues(values{"rebalances g": 1})
		k.loop(k.other, in, new(handler))
		require.Greater(k, k.gather()["rebalances g"], 1.0)
	})
}

func TestSinkIsObservedLikeALoop(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.setUpShareGroup()
		w, err := sharesink.New(k.nc, sharesink.Config{Name: "w", Group: "g", Topics: []string{"in"}}, func() sharesink.Task { return new(task) })
		require.NoError(k, err)
		k.start(w.Run)
		k.pass(20 * time.Second)
		k.input(0, "good")
		k.pass(2 * time.Millisecond) // the first Put has failed
		require.Positive(k, k.gather()[age])
		k.requireCatchesUp()
		k.requireValues(values{"rebalances g": 1})
		require.Len(k, k.calls(), 2)
		require.Len(k, k.keysWith("last_commit"), 1)
	})
}

// producingTask writes a record for each input, even in the Put that fails.
type producingTask struct {
	task

	tc sharesink.TaskContext
}

func (t *producingTask) Start(_ context.Context, tc sharesink.TaskContext) error {
	t.tc = tc
	return nil
}

func (t *producingTask) Put(ctx context.Context, recs []*shareconsumer.Record) error {
	for range recs {
		t.tc.Produce(ctx, &kgo.Record{Topic: "out"}, nil)
	}
	return t.task.Put(ctx, recs)
}

func TestSinkCountsNeitherDeadLettersNorAFailedPutAsOutput(t *testing.T) {
	for _, cfg := range []sharesink.Config{{}, {Mode: sharesink.ExactlyOnce, TransactionalIDPrefix: "w"}} {
		inBubble(t, func(k *kit) {
			k.setUpShareGroup()
			require.NoError(k, shareconsumer.CreateClaimLog(k.Context(), k.other, "ktxn-claims", nil))
			cfg.Name, cfg.Group, cfg.Topics, cfg.DeadLetterTopic = "w", "g", []string{"in"}, "letters"
			w, err := sharesink.New(k.nc, cfg, func() sharesink.Task { return new(producingTask) })
			require.NoError(k, err)
			k.input(0, "good", "bad", "good")
			k.start(w.Run)
			k.requireCatchesUp()
			k.requireValues(values{"records g": 3, "output_records g": 3})
		})
	}
}
