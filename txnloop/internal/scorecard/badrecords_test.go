package scorecard_test

import (
	"fmt"
	"maps"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/tier"
)

const badRecordsFile = "testdata/badrecords.txt"

// badWorkload is a row of badRecordsFile.
type badWorkload struct {
	name      string
	reader    reader
	pattern   badPattern
	hasOutage bool
}

// badPattern says which records are bad.
type badPattern struct {
	name      string
	isBad     func(id int) bool
	hasOneKey bool // all bad records have the same key
}

var badPatterns = []badPattern{
	{name: "one", isBad: func(id int) bool { return id == 250 }},
	{name: "1pct", isBad: func(id int) bool { return id%100 == 50 }},
	{name: "run", isBad: func(id int) bool { return id >= 530 && id < 730 }, hasOneKey: true},
}

func badWorkloads() (all []badWorkload) {
	for _, reader := range []reader{consumerLoop, shareLoop, uniqueSink, appendingSink} {
		for _, pattern := range badPatterns {
			name := string(reader) + "-" + pattern.name
			all = append(all, badWorkload{name, reader, pattern, false}, badWorkload{name + "-outage", reader, pattern, true})
		}
	}
	return all
}

// badScores is the result of a badWorkload. The package's doc explains the columns.
type badScores struct {
	seconds, badDropped, goodDropped, twice int
}

func (s badScores) worst(t badScores) badScores {
	return badScores{max(s.seconds, t.seconds), min(s.badDropped, t.badDropped), max(s.goodDropped, t.goodDropped), max(s.twice, t.twice)}
}

// slowerBy is the tolerance for the time. A sink may need one more of its longest backoffs.
const slowerBy = 15 * time.Second

func formatBadScores(rows map[string]badScores) string {
	const format = "%-28v %8v %12v %13v %6v\n"
	var text strings.Builder
	fmt.Fprintf(&text, format, "workload", "seconds", "bad-dropped", "good-dropped", "twice")
	for _, w := range badWorkloads() {
		if s, ok := rows[w.name]; ok {
			fmt.Fprintf(&text, format, w.name, s.seconds, s.badDropped, s.goodDropped, s.twice)
		}
	}
	return text.String()
}

func readBadScores(t *testing.T) map[string]badScores {
	t.Helper()
	text, err := os.ReadFile(badRecordsFile)
	require.NoError(t, err)
	rows := make(map[string]badScores)
	for _, line := range strings.Split(strings.TrimSpace(string(text)), "\n")[1:] {
		var name string
		var s badScores
		_, err := fmt.Sscan(line, &name, &s.seconds, &s.badDropped, &s.goodDropped, &s.twice)
		require.NoError(t, err, line)
		rows[name] = s
	}
	return rows
}

func TestBadRecords(t *testing.T) {
	tier.NeedsNoRaceDetector(t)
	stored, current := readBadScores(t), make(map[string]badScores)
	for _, w := range badWorkloads() {
		t.Run(w.name, func(t *testing.T) {
			s := measureBadRecords(t, w)
			for range *samples - 1 {
				s = s.worst(measureBadRecords(t, w))
			}
			current[w.name] = s
			assert.Zero(t, s.goodDropped, "good records that were dead-lettered or discarded")
			if *update {
				return
			}
			require.Contains(t, stored, w.name, "run with -update")
			want := stored[w.name]
			assert.LessOrEqual(t, s.seconds, want.seconds+int(slowerBy.Seconds()), "seconds until all good records are done")
			assert.GreaterOrEqual(t, s.badDropped, want.badDropped, "bad records that were dead-lettered or discarded")
			assert.LessOrEqual(t, s.twice, want.twice, "good records that were written twice")
		})
	}
	t.Log("the worst of the samples\n" + formatBadScores(current))
	if *update && !t.Failed() {
		maps.Copy(stored, current)
		require.NoError(t, os.WriteFile(badRecordsFile, []byte(formatBadScores(stored)), 0o644))
	}
}

func TestStoredFileMatchesTheWorkloadsWithBadRecords(t *testing.T) {
	assert.Len(t, readBadScores(t), len(badWorkloads()), "run with -update")
}
