package randomtest_test

import (
	"fmt"
	"regexp"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ktxn/ktxn/internal/testkit"
)

const defaultSeeds = 200

func TestRandomScenarios(t *testing.T) {
	seen := new(coverage)
	t.Cleanup(func() { // after the parallel subtests
		if !t.Failed() && seen.count(seedFinished) >= defaultSeeds {
			seen.check(t)
		}
	})
	runSeeds(t, defaultSeeds, func(t *testing.T, seed uint64) {
		w := newWorld(t, drawScenario(seed, seen))
		w.disturb()
		w.finish()
		w.shutDown()
		w.check()
		seen.add(seedFinished)
	})
}

// runSeeds runs each seed in a bubble. The tier and KTXN_SEEDS scale the count as they do defaultSeeds.
func runSeeds(t *testing.T, count uint64, run func(*testing.T, uint64)) {
	first, scale := testkit.Seeds(t, defaultSeeds)
	for i := range max(1, count*scale/defaultSeeds) {
		seed := first + i
		t.Run(fmt.Sprint("KTXN_SEED=", seed), func(t *testing.T) {
			t.Parallel()
			var bubble string
			defer reportLeaks(t, &bubble)
			synctest.Test(t, func(t *testing.T) {
				bubble = bubbleName.FindString(string(debug.Stack()))
				run(t, seed)
			})
		})
	}
}

var bubbleName = regexp.MustCompile(`synctest bubble \d+\b.`)

// reportLeaks must be deferred. synctest.Test panics if a goroutine outlives the scenario, which would
// end the other seeds too.
func reportLeaks(t *testing.T, bubble *string) {
	cause := recover()
	if cause == nil {
		return
	}
	all := make([]byte, 4<<20)
	var stacks []string
	for stack := range strings.SplitSeq(string(all[:runtime.Stack(all, true)]), "\n\n") {
		if strings.Contains(stack, *bubble) {
			stacks = append(stacks, stack)
		}
	}
	t.Errorf("%v\n\n%s", cause, strings.Join(stacks, "\n\n"))
}
