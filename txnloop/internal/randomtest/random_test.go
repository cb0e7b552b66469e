package randomtest_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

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

// runSeeds runs each seed in a bubble. KTXN_SEEDS scales the count as it does defaultSeeds.
func runSeeds(t *testing.T, count uint64, run func(*testing.T, uint64)) {
	first, scale := seeds(t)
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

func seeds(t *testing.T) (first, count uint64) {
	if os.Getenv("KTXN_SEED") != "" {
		return testkit.Seed(t), 1
	}
	text := os.Getenv("KTXN_SEEDS")
	if text == "" {
		return 0, defaultSeeds
	}
	count, err := strconv.ParseUint(text, 10, 32)
	require.NoError(t, err, "KTXN_SEEDS")
	return uint64(rand.Uint32()), count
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
