package metrics_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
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
		bubble.Pass(time.Minute)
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
		bubble.Pass(20 * time.Second)
		k.input(0, "good")
		bubble.Pass(2 * time.Millisecond) // the first Put has failed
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

// inputWithReplays writes three records that were replayed for another group, and two for this one.
func (k *kit) inputWithReplays() {
	k.Helper()
	cl, err := kgo.NewClient(append(k.cluster.Opts(), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(k, err)
	defer cl.Close()
	for _, group := range []string{"other", "g", "other", "g", "other"} {
		r := &kgo.Record{Topic: "in", Value: []byte("good")}
		r.Headers = append(r.Headers, replaytag.For(r, group))
		require.NoError(k, cl.ProduceSync(k.Context(), r).FirstErr())
	}
}

func TestLoopCountsPassedOverRecordsOnceDespiteRetries(t *testing.T) {
	inBothGroups(t, func(k *kit, in txnloop.Source) {
		k.inputWithReplays()
		var abort *txntest.Injection
		k.loopOf(in, func(ctx context.Context, tx *txnloop.Tx, _ *kgo.Record) error {
			if abort == nil { // any earlier, it would hit a share group's baseline
				abort = k.inject(kmsg.Produce, txntest.Answer, 1, kerr.TransactionAbortable.Code)
			}
			tx.Produce(ctx, &kgo.Record{Topic: "out"}, nil)
			return nil
		})
		bubble.Pass(time.Minute)
		require.Positive(k, abort.Hits())
		k.requireValues(values{"records g": 5, "passed_over_records g": 3, "record.retries g": 1})
	})
}

func TestSinkCountsPassedOverRecordsOnceDespiteRetries(t *testing.T) {
	for _, cfg := range []sharesink.Config{{}, {Mode: sharesink.ExactlyOnce, TransactionalIDPrefix: "w"}} {
		inBubble(t, func(k *kit) {
			k.setUpShareGroup()
			require.NoError(k, shareconsumer.CreateClaimLog(k.Context(), k.other, "ktxn-claims", nil))
			cfg.Name, cfg.Group, cfg.Topics = "w", "g", []string{"in"}
			w, err := sharesink.New(k.nc, cfg, func() sharesink.Task { return new(task) })
			require.NoError(k, err)
			k.start(w.Run)
			bubble.Pass(20 * time.Second)
			k.requireValues(values{"passed_over_records g": 0})
			k.inputWithReplays()
			bubble.Pass(time.Minute)
			k.requireValues(values{"records g": 5, "passed_over_records g": 3, "record.retries g": 1})
		})
	}
}
