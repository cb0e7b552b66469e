package scorecard_test

import (
	"flag"
	"maps"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/tier"
)

const storedFile = "testdata/figures.txt"

var (
	update  = flag.Bool("update", false, "store the results in "+storedFile+" instead of comparing them")
	samples = flag.Int("samples", 1, "how often to run each workload; the worst value of each metric counts")
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(tier.Main(m)) }

func readStored(t *testing.T) card {
	t.Helper()
	text, err := os.ReadFile(storedFile)
	require.NoError(t, err)
	stored, err := parseCard(string(text))
	require.NoError(t, err)
	return stored
}

func TestScorecard(t *testing.T) {
	tier.NeedsNoRaceDetector(t)
	require.Positive(t, *samples, "-samples")
	stored, best, worst := readStored(t), make(card), make(card)
	for _, w := range workloads {
		t.Run(w.name, func(t *testing.T) {
			var results []scores
			for range *samples {
				results = append(results, measure(t, w))
			}
			best[w.name], worst[w.name] = extremes(results)
			if *update || tier.HasJitter() {
				return
			}
			if _, ok := stored[w.name]; !ok {
				t.Fatal("the workload has no stored results; run with -update")
			}
			for _, regression := range w.regressions(stored[w.name], worst[w.name]) {
				t.Errorf("%s; if that is intended, run with -update", regression)
			}
		})
	}
	t.Log("stored -> current, or best..worst of the samples\n" + sideBySide(stored, best, worst))
	if *update && !t.Failed() {
		maps.Copy(stored, worst)
		require.NoError(t, os.WriteFile(storedFile, []byte(stored.String()), 0o644))
	}
}

// sideBySide shows the current value as a range if the samples differ.
func sideBySide(stored, best, worst card) string {
	return formatTable(func(name string, m metric) string {
		if _, hasRun := worst[name]; !hasRun {
			return ""
		}
		text := m.format(worst[name][m])
		if from := m.format(best[name][m]); from != text {
			text = from + ".." + text
		}
		if s, ok := stored[name]; ok && s[m] != notMeasured {
			text = m.format(s[m]) + " -> " + text
		}
		return text
	})
}

// A line whose workload was renamed or removed would look like a result, but nothing would check it.
func TestStoredFileMatchesTheWorkloads(t *testing.T) {
	text, err := os.ReadFile(storedFile)
	require.NoError(t, err)
	stored := readStored(t)
	assert.Len(t, stored, len(workloads), "run with -update")
	assert.Equal(t, stored.String(), string(text), "run with -update")
	for name := range noise {
		assert.Contains(t, stored, name, "noise names a workload")
	}
}

func TestOnlyWorseValuesAreRegressions(t *testing.T) {
	stored := scores{
		speed: 0.8, fetched: 2, delay: 1, repeated: 100, buffer: 0.5, requests: 1000, heap: 1, standstill: 60, fetches: 10, p50: 50, p99: 70,
	}
	slightlyWorse := scores{
		speed: 0.79, fetched: 2.1, delay: 1.1, repeated: 105, buffer: 0.52, requests: 1050, heap: 1.1, standstill: 65, fetches: 11, p50: 53, p99: 75,
	}
	muchWorse := scores{
		speed: 0.6, fetched: 3, delay: 2, repeated: 200, buffer: 0.8, requests: 1500, heap: 2, standstill: 120, fetches: 15, p50: 60, p99: 85,
	}
	var w workload
	assert.Empty(t, w.regressions(stored, slightlyWorse))
	assert.Empty(t, w.regressions(muchWorse, stored))
	assert.Len(t, w.regressions(stored, muchWorse), int(numMetrics))

	unmeasured := stored
	unmeasured[delay] = notMeasured
	assert.Len(t, w.regressions(stored, unmeasured), 1)
}

func TestLeastTime(t *testing.T) {
	const s = time.Second
	hotKey := []tenant{{partitions: 1, records: 8, keys: oneKey, call: s}}
	for name, c := range map[string]struct {
		w    workload
		want time.Duration
	}{
		"all slots are busy":      {workload{concurrency: 2, members: 2, tenants: []tenant{{partitions: 2, records: 8, keys: unique, call: s}}}, 2 * s},
		"a key is ordered":        {workload{concurrency: 4, tenants: hotKey}, 8 * s},
		"a share group is not":    {workload{concurrency: 4, group: shareWithClaims, tenants: hotKey}, 2 * s},
		"each batch has a cost":   {workload{callCost: s, tenants: []tenant{{partitions: 1, records: 1001}}}, 3 * s},
		"input arrives over time": {workload{tenants: []tenant{{partitions: 1, records: 3, call: s, every: 5 * s}}}, 11 * s},
		"an outage comes first":   {workload{concurrency: 2, tenants: []tenant{{partitions: 1, records: 8, call: s, failsUntil: 10 * s}}}, 14 * s},
	} {
		assert.Equal(t, c.want, c.w.withDefaults().leastTime(c.w.inputs()), name)
	}
}
