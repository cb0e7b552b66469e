package result_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

// side has a round of one second for each number of units.
func side(name string, units ...int) result.Side {
	s := result.Side{Name: name}
	for _, n := range units {
		s.Samples = append(s.Samples, worker.Sample{Units: n, Records: 1000 * n, Wall: time.Second, CPU: time.Second, Memory: n})
	}
	return s
}

func row(name string, metric result.Metric, sides ...result.Side) result.Row {
	return result.Row{Name: name, Title: name, Metric: metric, Sides: sides}
}

func save(t *testing.T, rows ...result.Row) string {
	path := filepath.Join(t.TempDir(), "results")
	for _, r := range rows {
		require.NoError(t, result.Append(path, r))
	}
	return path
}

func TestTableHasTheMedianOfEachRoundsRatio(t *testing.T) {
	// The ratio of the medians would be 1.
	ours, theirs := side("ktxn", 1000, 2004, 4000), side("kgo", 500, 4008, 2000)
	for metric, want := range map[result.Metric]string{
		result.Rate:       "| a | kgo | **2.00** (0.50 to 2.00) | 2,000 / 2,000 a second |  |  | 499 / 500 |  | 2.00 / 2.00 | 3 |  |\n",
		result.RecordRate: "**2.00** (0.50 to 2.00) | 2.00 / 2.00 M records/s |  |  | 0.50 / 0.50 |",
		result.Time:       "**2.00** (0.50 to 2.00) | 0.50 / 0.50 ms |",
		result.Memory:     "**0.50** (0.50 to 2.00) | 2.00 / 2.00 KB |",
	} {
		require.Contains(t, result.Table([]result.Row{row("a", metric, ours, theirs)}), want)
	}
}

func TestShortTableComparesLatenciesByTheirMedian(t *testing.T) {
	latency := func(name string, p50 time.Duration) result.Side {
		return result.Side{Name: name, Samples: []worker.Sample{{Units: 1, P50: p50, P99: 90 * time.Millisecond}}}
	}
	earlier := latency("abc", time.Second)
	earlier.IsEarlier = true
	r := row("a", result.Latency, latency("ktxn", 20*time.Millisecond), latency("kgo", 60*time.Millisecond), earlier)
	require.Equal(t, `| row | peer | ratio (range) | ktxn / peer |
|---|---|---|---|
| a | kgo | **3.00** (3.00 to 3.00) | p50 20.0 / 60.0 ms, p99 90.0 / 90.0 ms |
`, result.ShortTable([]result.Row{r.WithoutEarlier()}))
}

func TestCPURowShowsLatencyAndRequestsBesideTheShareOfACore(t *testing.T) {
	steady := func(name string, cpu, p50 time.Duration, requests int) result.Side {
		return result.Side{Name: name, Samples: []worker.Sample{{Units: 1, Wall: 2 * time.Second, CPU: cpu, P50: p50, P99: 2 * p50, Requests: requests}}}
	}
	r := row("a", result.CPU, steady("ktxn", 200*time.Millisecond, 20*time.Millisecond, 600), steady("kgo", 50*time.Millisecond, 60*time.Millisecond, 80))
	require.Equal(t, `| row | peer | ratio (range) | ktxn / peer | p50, ms | p99, ms | rounds | requests a second |
|---|---|---|---|---|---|---|---|
| a | kgo | **0.25** (0.25 to 0.25) | 10.0 / 2.50% of a core | 20.0 / 60.0 | 40.0 / 120 | 1 | 300 / 40.0 |
`, result.PageTable([]result.Row{r}))
}

func TestConnectionsHaveATableOfTheirOwn(t *testing.T) {
	counted := result.Side{Name: "ktxn", Connections: result.ConnectionCount{Initialized: 2, Busy: 30, Later: 1}}
	rows, err := result.Read(save(t, row("a", result.Connections, counted)))
	require.NoError(t, err)
	require.Contains(t, result.ConnectionTable(rows), "| a | ktxn | 2 | 30 | 1 |\n")
	require.Empty(t, result.Table(rows))
}

func TestLaterRowsReplaceEarlierOnes(t *testing.T) {
	measured := func(name string, n int) result.Row { return row(name, result.Rate, side("ktxn", n), side("kgo", 1)) }
	rows, err := result.Read(save(t, measured("a", 1), measured("b", 1)), save(t, measured("c", 2), measured("a", 2)))
	require.NoError(t, err)
	require.Equal(t, []result.Row{measured("a", 2), measured("b", 1), measured("c", 2)}, rows)
}

func TestReadRejectsRowsWithoutRatios(t *testing.T) {
	for want, sides := range map[string][]result.Side{
		"needs two sides":      {side("ktxn", 1)},
		"has 2 rounds, want 1": {side("ktxn", 1), side("kgo", 1, 1)},
		"nothing was measured": {side("ktxn", 1), side("kgo", 0)},
	} {
		_, err := result.Read(save(t, row("a", result.Rate, sides...)))
		require.ErrorContains(t, err, want)
	}
}

func TestReadAcceptsOnlyKnownVersions(t *testing.T) {
	path := save(t, result.Row{Name: "a", Metric: result.Printed, Markdown: "| a |"})
	saved, err := os.ReadFile(path)
	require.NoError(t, err)
	const current = `,"version":1`
	require.Contains(t, string(saved), current)
	readWith := func(version string) error {
		require.NoError(t, os.WriteFile(path, []byte(strings.Replace(string(saved), current, version, 1)), 0o600))
		_, err := result.Read(path)
		return err
	}
	require.NoError(t, readWith(""))
	require.ErrorContains(t, readWith(`,"version":2`), "format version 2")
}

func TestPlotLabelsEachRatio(t *testing.T) {
	path := filepath.Join(t.TempDir(), "plot.svg")
	require.Error(t, result.Plot(nil, path))
	require.NoError(t, result.Plot([]result.Row{row("a", result.Rate, side("ktxn", 2), side("kgo", 1), side("Java", 4))}, path))
	svg, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Contains(t, string(svg), "2.00 × kgo")
	require.Contains(t, string(svg), "0.50 × Java")
}

func TestUnitCPUComparesCPUTimePerUnit(t *testing.T) {
	ours := side("ktxn", 200_000)
	ours.Samples[0].CPU = 4 * time.Second
	table := result.ShortTable([]result.Row{row("cpu", result.UnitCPU, ours, side("kgo", 100_000))})
	require.Contains(t, table, "| **0.50** (0.50 to 0.50) | 20.0 / 10.0 µs |")
}
