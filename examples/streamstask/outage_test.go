package main

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/outage"
	"github.com/ktxn/ktxn/txnsession"
)

func twoWords() outage.Scenario {
	return outage.Scenario{Input: outage.Records("words", "epoch", "epoch"), Want: map[string][]string{"changelog": {"1", "2"}}}
}

func newTask(e outage.Env) *task {
	return &task{
		brokers: e.Opts(), app: "counts", input: "words", changelog: "changelog", end: 2, every: 1, committed: e.ReadCommitted,
		logf:      func(string, ...any) {},
		processed: func(context.Context, *kgo.Record) error { return nil },
	}
}

func TestBrokerOutageCountsEachWordOnce(t *testing.T) {
	twoWords().RunWithBrokersDown(t, func(ctx context.Context, _ *testing.T, e outage.Env) error {
		return newTask(e).run(ctx)
	})
}

func TestTaskBacksOffDuringAnOutageOfItsProcessing(t *testing.T) {
	const d = 3 * time.Second
	twoWords().Run(t, d, func(ctx context.Context, t *testing.T, e outage.Env) error {
		backAt := time.Now().Add(d)
		failures := 0
		counter := newTask(e)
		counter.processed = func(context.Context, *kgo.Record) error {
			if !time.Now().Before(backAt) {
				return nil
			}
			failures++
			require.LessOrEqual(t, failures, int(d/retryBackoff))
			return errors.New("connection refused")
		}
		err := counter.run(ctx)
		require.Positive(t, failures)
		return err
	})
}

func TestUnavailableOffsetDoesNotRewindTheTask(t *testing.T) {
	twoWords().Run(t, 0, func(ctx context.Context, t *testing.T, e outage.Env) error {
		require.NoError(t, newTask(e).run(ctx))
		// To OffsetFetch, an open transaction looks like one whose marker an outage has delayed.
		pending, err := txnsession.New(e.Client, "pending")
		require.NoError(t, err)
		defer pending.Close(ctx)
		require.NoError(t, pending.Initialize(ctx))
		require.NoError(t, pending.Begin(ctx))
		offsets := map[string]map[int32]kgo.EpochOffset{"words": {0: {Epoch: -1, Offset: 2}}}
		require.NoError(t, pending.SendOffsets(ctx, offsets, txnsession.Unfenced("counts")))
		assert.ErrorIs(t, newTask(e).run(ctx), kerr.UnstableOffsetCommit)
		return nil
	})
}
