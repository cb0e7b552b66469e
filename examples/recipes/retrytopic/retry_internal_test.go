package retrytopic

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/examples/recipes/internal/recipetest"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// receiver accepts "good", never responds to "hangs", and accepts anything else at the second attempt.
type receiver struct {
	mu    sync.Mutex
	calls map[string][]time.Time
}

func (rc *receiver) run(ctx context.Context, nc *netclient.Client) error {
	return Run(ctx, nc, func(ctx context.Context, r *kgo.Record) error {
		value := string(r.Value)
		rc.mu.Lock()
		rc.calls[value] = append(rc.calls[value], time.Now())
		attempt := len(rc.calls[value])
		rc.mu.Unlock()
		if value == "hangs" {
			<-ctx.Done()
			return ctx.Err()
		}
		if value != "good" && attempt == 1 {
			return errors.New("unavailable")
		}
		return nil
	})
}

func setUp(t *testing.T) (*recipetest.Env, *receiver) {
	e := recipetest.New(t, txntest.InMemory(), txntest.SeedTopics(3, "webhooks", retryTopic, "webhooks-dead"))
	return e, &receiver{calls: make(map[string][]time.Time)}
}

func TestDelaySurvivesARestartAndLaterRecordsOvertake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, rc := setUp(t)
		e.Write("webhooks", "ann", "flaky", "good")
		stop := e.Start(rc.run)
		<-time.After(20 * time.Second)
		began := time.Now()
		stop()
		require.Less(t, time.Since(began), 3*time.Second, "a waiting retry does not delay the shutdown")
		stop = e.Start(rc.run)
		<-time.After(2 * retryDelay)
		stop()
		flaky := rc.calls["flaky"]
		require.Len(t, flaky, 2)
		require.WithinDuration(t, flaky[0].Add(retryDelay), flaky[1], 2*time.Second)
		require.True(t, rc.calls["good"][0].Before(flaky[1]))
	})
}

type failureCount struct{ atomic.Int32 }

func (n *failureCount) OnLoopFailure(txnloop.Failure) { n.Add(1) }

func TestWaitingRetryIsNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, rc := setUp(t)
		e.Write("webhooks", "ann", "flaky")
		var failures failureCount
		nc, err := e.NewClient(netclient.WithHooks(&failures))
		require.NoError(t, err)
		defer nc.Close()
		ctx, cancel := context.WithTimeout(t.Context(), retryDelay+10*time.Second)
		defer cancel()
		require.NoError(t, rc.run(ctx, nc))
		require.Len(t, rc.calls["flaky"], 2)
		require.Zero(t, failures.Load())
	})
}

func TestAbortNeitherDuplicatesARetryNorCountsAsAnAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, rc := setUp(t)
		e.AbortOnce()
		e.Write("webhooks", "ann", "hangs")
		stop := e.Start(rc.run)
		<-time.After((maxAttempts + 1) * retryDelay)
		stop()
		require.Len(t, rc.calls["hangs"], maxAttempts+1)
		require.Len(t, e.Records(retryTopic), maxAttempts-1)
		require.Len(t, e.Records("webhooks-dead"), 1)
	})
}

func TestSteadyRetriesDoNotFallBehind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e, rc := setUp(t)
		stop := e.Start(rc.run)
		for i := range 100 {
			e.Write("webhooks", strconv.Itoa(i), strconv.Itoa(i))
			<-time.After(100 * time.Millisecond)
		}
		<-time.After(2 * retryDelay)
		stop()
		require.Len(t, rc.calls, 100)
		for _, calls := range rc.calls {
			require.Len(t, calls, 2)
			require.WithinDuration(t, calls[0].Add(retryDelay), calls[1], 3*time.Second)
		}
	})
}
