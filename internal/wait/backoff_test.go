package wait_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/wait"
)

func TestBackoffGrowsToItsLimit(t *testing.T) {
	const ms = time.Millisecond
	for name, tc := range map[string]struct {
		backoff wait.Backoff
		millis  []int
	}{
		"doubling":                    {wait.Doubling(10*ms, 50*ms), []int{10, 20, 40, 50}},
		"default":                     {wait.UpTo(time.Second), []int{100, 200, 400, 800, 1000}},
		"limit below the first pause": {wait.UpTo(ms), []int{1}},
		"linear":                      {wait.Linear(10*ms, 35*ms), []int{10, 20, 30, 35}},
		"steps":                       {wait.Steps(ms, 3*ms, 10*ms), []int{1, 3, 10}},
	} {
		t.Run(name, func(t *testing.T) {
			for i := range 100 { // enough doublings to overflow
				want := time.Duration(tc.millis[min(i, len(tc.millis)-1)]) * ms
				require.Equal(t, want, tc.backoff.After(i+1), "after %d failures", i+1)
			}
		})
	}
}

func TestBackoffSleepsUntilTheContextIsDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		backoff, began := wait.Doubling(time.Second, time.Minute), time.Now()

		require.True(t, backoff.Sleep(ctx, 2))
		require.Equal(t, 2*time.Second, time.Since(began))
		require.False(t, backoff.Sleep(ctx, 3))
		require.Equal(t, 3*time.Second, time.Since(began))
	})
}
