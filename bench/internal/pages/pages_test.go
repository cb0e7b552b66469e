package pages_test

import (
	"maps"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/bench/internal/pages"
	"github.com/ktxn/ktxn/bench/internal/result"
	"github.com/ktxn/ktxn/bench/internal/worker"
)

// side has a round of one second for each number of units.
func side(name string, units ...int) result.Side {
	s := result.Side{Name: name, IsEarlier: name == "abc"}
	for _, n := range units {
		s.Samples = append(s.Samples, worker.Sample{Units: n, Wall: time.Second, CPU: time.Second, Memory: n})
	}
	return s
}

// updated returns a README after Update, in a repository with a few results.
func updated(t *testing.T, readme string) (string, error) {
	t.Helper()
	root := t.TempDir()
	for name, text := range map[string]string{
		"README.md": readme, pages.Results: "",
		"txnloop/internal/scorecard/testdata/figures.txt": "workload speed delay\na 0.504 -\nb 1.000 3.98\nshare 0.9 17.11\n",
	} {
		require.NoError(t, os.MkdirAll(filepath.Dir(filepath.Join(root, name)), 0o750))
		require.NoError(t, os.WriteFile(filepath.Join(root, name), []byte(text), 0o600))
	}
	rate := func(name string, sides ...result.Side) result.Row {
		return result.Row{Name: name, Title: name, Metric: result.Rate, Sides: sides, Origin: result.Origin{Commit: "def", Machine: "m"}}
	}
	require.NoError(t, result.Write(filepath.Join(root, pages.Results), []result.Row{
		rate("fast", side("ktxn", 126_000), side("kgo", 63_000), side("abc", 126_000)),
		rate("slower", side("ktxn", 80), side("kgo", 100), side("abc", 100)),
		rate("vague", side("ktxn", 10, 10), side("kgo", 20, 1)),
		{Name: "printed", Metric: result.Printed, Markdown: "| a |\n|---|\nPASS\n"},
	}))
	failed := pages.Update(root)
	text, err := os.ReadFile(filepath.Join(root, "README.md"))
	require.NoError(t, err)
	return string(text), failed
}

func TestUpdateReplacesOnlyTheResults(t *testing.T) {
	for call, want := range map[string]string{
		`.Ratio "fast" "kgo"`:    "2.00",
		`.Rate "fast"`:           "126,000",
		`.Seconds "vague" "kgo"`: "1.00",
		`.Memory "fast" "kgo"`:   "63.0",
		`.Worst "speed" ".*"`:    "0.50",
		`.Worst "delay" "a|b"`:   "4.0",
		`.Table "printed"`:       "\n\n| a |\n|---|\n\n",
		`.Machines`:              "m",
		`.Rates "fast|vague"`:    "\n\n| row | ktxn |\n|---|---|\n| fast | 126,000 a second |\n| vague | 10.0 a second |\n\n",
		`.Table "slower|vague"`: "\n\n| row | peer | ratio (range) | ktxn / peer | CPU, µs | memory, KB | rounds |\n|---|---|---|---|---|---|---|\n" +
			"| slower | kgo | **0.80** (0.80 to 0.80) | 80.0 / 100 a second | 12,500 / 10,000 | 0.08 / 0.10 | 1 |\n\n",
	} {
		page := func(text string) string {
			return "before <!-- bench " + call + " -->" + text + "<!-- end --> after"
		}
		got, err := updated(t, page("old\ntext"))
		require.NoError(t, err, call)
		require.Equal(t, page(want), got)
	}
}

func TestUpdateLeavesAPageWithABadResultAlone(t *testing.T) {
	for call, want := range map[string]string{
		`.Ratio "fast" "Java"`:          "no telling ratio",
		`.Ratio "vague" "kgo"`:          "no telling ratio",
		`.Memory "fast" "Java"`:         "no samples",
		`.Table "fas"`:                  "nothing to show",
		`.Worst "buffer" ".*"`:          "no value",
		`.Nothing`:                      "Nothing",
		`.Machines --> text <!-- bench`: "lacks its",
	} {
		page := "<!-- bench " + call + " -->old<!-- end -->"
		got, err := updated(t, page)
		require.ErrorContains(t, err, want)
		require.Equal(t, page, got)
	}
}

func TestTheDocsHaveThePublishedResults(t *testing.T) {
	const root = "../../.."
	outdated, err := pages.Outdated(root)
	require.NoError(t, err)
	require.Empty(t, slices.Sorted(maps.Keys(outdated)), "run bench/run -publish %s", pages.Results)

	readme, err := os.ReadFile(filepath.Join(root, "README.md"))
	require.NoError(t, err)
	require.Contains(t, string(readme), "<!-- bench ", "the README's results are not marked, so nothing checks them")
}
