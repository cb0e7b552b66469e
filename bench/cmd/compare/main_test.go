package main

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/bench/internal/worker"
)

func TestOrderRotatesAndTurnsAround(t *testing.T) {
	for round, want := range [][]int{{0, 1, 2}, {1, 2, 0}, {2, 0, 1}, {0, 2, 1}, {1, 0, 2}, {2, 1, 0}} {
		require.Equal(t, want, order(3, round))
	}
}

func TestChooseRows(t *testing.T) {
	names := func(all bool, pattern string) (names []string) {
		rows, err := chooseRows(all, pattern)
		require.NoError(t, err)
		for _, r := range rows {
			names = append(names, r.name)
		}
		return names
	}
	require.Contains(t, names(false, ""), "ids/64")
	require.NotContains(t, names(false, ""), "ids/16")
	require.Equal(t, []string{"ids/16"}, names(false, "/16"))
	require.Len(t, slices.Compact(slices.Sorted(slices.Values(names(true, "")))), len(allRows()), "names are unique")
	for _, pattern := range []string{"(", "nothing"} {
		_, err := chooseRows(true, pattern)
		require.Error(t, err)
	}
}

func TestEveryRowHasAPeerThatNeedsOnlyGo(t *testing.T) {
	for _, r := range allRows() {
		require.True(t, kgoWorker.usedBy(r), r.name)
	}
}

func TestPeerThatCannotBeBuiltIsLeftOut(t *testing.T) {
	t.Setenv("PATH", "")
	c := comparison{cfg: config{peers: "java"}}
	require.NoError(t, c.buildWorkers(t.Context(), []row{{sides: []side{flink}}}))
	require.Empty(t, c.commands)
	require.Len(t, c.leftOut, 1)
	require.Contains(t, c.leftOut[0], `"mvn": executable file not found`)
	require.Error(t, c.buildWorkers(t.Context(), allRows()), "ktxn is never left out")
}

func TestErrorHasWhatTheWorkerPrinted(t *testing.T) {
	p, err := startProcess([]string{"sh", "-c", "echo fenced >&2"})
	require.NoError(t, err)
	_, err = p.do(t.Context(), worker.Job{})
	require.ErrorContains(t, err, "fenced")
}

func TestWorkerIsKilledWhenContextIsDone(t *testing.T) {
	p, err := startProcess([]string{"sleep", "60"})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = p.do(ctx, worker.Job{})
	require.ErrorIs(t, err, context.Canceled)
	require.False(t, p.cmd.ProcessState.Success())
}
