package scorecard_test

import (
	"fmt"
	"maps"
	"os"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/tier"
)

const sharingFile = "testdata/sharing.txt"

// mostTimesIdeal is the limit for the ratio of every sharingWorkload, whatever is stored.
const mostTimesIdeal = 1.5

// sharingWorkload is a row of sharingFile: a share group and its backlog.
type sharingWorkload struct {
	kind                memberKind
	job                 time.Duration // the handler's time for one record
	partitions, members int
	joinsLate           bool // all members but one join after the first has begun the backlog
}

// memberKind is the program that each member of a sharingWorkload runs.
type memberKind string

const (
	loopMember   memberKind = "loop"
	workerMember memberKind = "worker" // the one in the README
)

func sharingWorkloads() (all []sharingWorkload) {
	for _, kind := range []memberKind{loopMember, workerMember} {
		for _, job := range []time.Duration{10 * ms, time.Second, 10 * time.Second} {
			for _, partitions := range []int{1, 12} {
				for _, members := range []int{4, 32} {
					all = append(all, sharingWorkload{kind, job, partitions, members, false}, sharingWorkload{kind, job, partitions, members, true})
				}
			}
		}
	}
	return all
}

func (w sharingWorkload) name() string {
	name := fmt.Sprintf("%s-%v-p%d-m%d", w.kind, w.job, w.partitions, w.members)
	if w.joinsLate {
		name += "-late"
	}
	return name
}

// workPerMember is at least three heartbeat intervals. For one of them, a member may work on partitions that it is about to
// lose, and in a shorter backlog that alone would take up the limit.
func (w sharingWorkload) workPerMember() time.Duration { return max(15*time.Second, 6*w.job) }

// jobs returns the size of the backlog, which the partitions divide evenly.
func (w sharingWorkload) jobs() int { return w.members * int(w.workPerMember()/w.job) }

// headStart is for how long the first member works alone if the others join late. By then it has measured its jobs, and
// locks as many as a lone member would.
func (w sharingWorkload) headStart() time.Duration { return max(w.job, time.Second) * 3 / 2 }

// sharingScores is the result of a sharingWorkload. The package's doc explains the columns.
type sharingScores struct {
	ratio, unassigned float64
	requests          int
}

func (s sharingScores) worst(t sharingScores) sharingScores {
	return sharingScores{max(s.ratio, t.ratio), max(s.unassigned, t.unassigned), max(s.requests, t.requests)}
}

// allowed returns the worst result that passes, given the stored one.
func (w sharingWorkload) allowed(stored sharingScores) sharingScores {
	hasRandomAssignments := w.partitions > 1 && (w.joinsLate || w.members > w.partitions)
	if hasRandomAssignments {
		return sharingScores{ratio: mostTimesIdeal, requests: stored.requests * 7 / 4}
	}
	return sharingScores{ratio: stored.ratio + 0.10, requests: stored.requests*5/4 + 40}
}

func formatSharingScores(rows map[string]sharingScores) string {
	var text strings.Builder
	fmt.Fprintf(&text, "%-26s %6s %11s %9s\n", "workload", "ratio", "unassigned", "requests")
	for _, w := range sharingWorkloads() {
		if s, ok := rows[w.name()]; ok {
			fmt.Fprintf(&text, "%-26s %6.2f %11.2f %9d\n", w.name(), s.ratio, s.unassigned, s.requests)
		}
	}
	return text.String()
}

func readSharingScores(t *testing.T) map[string]sharingScores {
	t.Helper()
	text, err := os.ReadFile(sharingFile)
	require.NoError(t, err)
	rows := make(map[string]sharingScores)
	for _, line := range strings.Split(strings.TrimSpace(string(text)), "\n")[1:] {
		var name string
		var s sharingScores
		_, err := fmt.Sscan(line, &name, &s.ratio, &s.unassigned, &s.requests)
		require.NoError(t, err, line)
		rows[name] = s
	}
	return rows
}

func TestMembersShareABacklog(t *testing.T) {
	tier.NeedsNoRaceDetector(t)
	defer debug.SetGCPercent(debug.SetGCPercent(400)) // saves a third of the CPU time
	stored, current := readSharingScores(t), make(map[string]sharingScores)
	for _, w := range sharingWorkloads() {
		t.Run(w.name(), func(t *testing.T) {
			s := measureSharing(t, w)
			for range *samples - 1 {
				s = s.worst(measureSharing(t, w))
			}
			current[w.name()] = s
			assert.LessOrEqual(t, s.ratio, mostTimesIdeal, "the time, divided by the ideal time")
			if *update || tier.HasJitter() {
				return
			}
			require.Contains(t, stored, w.name(), "run with -update")
			allowed := w.allowed(stored[w.name()])
			assert.LessOrEqual(t, s.ratio, allowed.ratio, "the ratio; if that is intended, run with -update")
			assert.LessOrEqual(t, s.requests, allowed.requests, "requests; if that is intended, run with -update")
		})
	}
	t.Log("the worst of the samples\n" + formatSharingScores(current))
	if *update && !t.Failed() {
		maps.Copy(stored, current)
		require.NoError(t, os.WriteFile(sharingFile, []byte(formatSharingScores(stored)), 0o644))
	}
}

func TestStoredFileMatchesTheSharingWorkloads(t *testing.T) {
	assert.Len(t, readSharingScores(t), len(sharingWorkloads()), "run with -update")
}
