package repairtest_test

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit"
)

const (
	defaultSeeds = 200
	stepsPerSeed = 20
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// step is one action of a script. do reports whether it was possible in the current state.
type step struct {
	name   string
	weight int
	do     func(*world) bool
}

var steps = []step{
	{"produce", 7, (*world).produce},
	{"send offsets", 7, (*world).sendOffsets},
	{"whole transaction", 6, (*world).transact},
	{"hand over a group", 6, (*world).handOverGroup},
	{"commit", 7, func(w *world) bool { return w.endAny(true) }},
	{"abort", 5, func(w *world) bool { return w.endAny(false) }},
	{"abort and retry", 4, (*world).abortAndRetry},
	{"restart", 3, (*world).restart},
	{"crash", 2, (*world).crash},
	{"crash at a request", 2, (*world).crashAtRequest},
	{"take over", 3, (*world).takeOver},
	{"take over from kgo", 2, (*world).takeOverFromKgo},
	{"fail to take over", 1, (*world).failToTakeOver},
	{"zombie commits", 8, (*world).zombieCommits},
	{"neighbor begins", 2, (*world).neighborBegins},
	{"neighbor ends", 1, (*world).neighborEnds},
	{"loop input", 5, (*world).feedLoop},
	{"loop member starts", 2, (*world).startMember},
	{"loop member stops", 1, (*world).stopMember},
	{"loop member dies", 3, (*world).killMember},
	{"pause", 4, func(w *world) bool { return w.idle(w.upTo(time.Second)) }},
	{"idle", 5, func(w *world) bool { return w.idle(10*time.Second + w.upTo(20*time.Second)) }},
	{"move leaders", 4, (*world).moveLeaders},
	{"advance leader epochs", 3, (*world).advanceLeaderEpochs},
	{"move coordinator", 2, (*world).moveCoordinator},
	{"restart node", 2, (*world).restartNode},
	{"slow markers", 1, (*world).slowMarkers},
	{"reset connections", 5, (*world).resetConnections},
	{"cut request", 5, (*world).cutRequest},
}

// What a run of many seeds must have done besides the steps, or it proves little.
const (
	eventSeed       = "seeds"
	eventCheck      = "DescribeProducers sent"
	eventCut        = "request cut"
	eventMuted      = "check without a response"
	eventDeath      = "death at a request"
	eventShort      = "partition below min.insync.replicas"
	eventLoopOutput = "loop output"
	eventWide       = "registration under TV2"
)

// tally counts events across seeds.
type tally struct {
	mu     sync.Mutex
	counts map[string]int
}

func (t *tally) add(event string, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.counts[event] += n
}

func (t *tally) requireAll(tb testing.TB) {
	tb.Helper()
	tb.Log(t.counts)
	if t.counts[eventSeed] < defaultSeeds {
		return
	}
	for _, s := range steps {
		require.Positive(tb, t.counts[s.name], s.name)
	}
	for _, event := range []string{eventCheck, eventCut, eventMuted, eventDeath, eventShort, eventLoopOutput, eventWide} {
		require.Positive(tb, t.counts[event], event)
	}
}

func TestRepairDoesNoHarmWithoutLostMarkers(t *testing.T) {
	first, seeds := testkit.Seed(t), uint64(defaultSeeds)
	if os.Getenv("KTXN_SEED") != "" {
		seeds = 1
	}
	if text := os.Getenv("KTXN_SEEDS"); text != "" {
		var err error
		seeds, err = strconv.ParseUint(text, 10, 64)
		require.NoError(t, err, "KTXN_SEEDS")
	}
	events := &tally{counts: make(map[string]int)}
	t.Cleanup(func() { events.requireAll(t) })
	for i := range seeds {
		t.Run(fmt.Sprint("KTXN_SEED=", first+i), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, rand.New(rand.NewPCG(first+i, 0)), events, seeds == 1)
				w.run()
				w.finish()
			})
		})
	}
}

// run draws the script. Each seed omits some steps and favors others, since a sequence of several particular
// steps would otherwise be rare.
func (w *world) run() {
	deck := []step{steps[0]} // always possible
	for _, s := range steps {
		deck = append(deck, slices.Repeat([]step{s}, s.weight*pick(w, 0, 1, 1, 4))...)
	}
	for done := 0; done < stepsPerSeed; {
		if s := pick(w, deck...); s.do(w) {
			w.events.add(s.name, 1)
			done++
		}
	}
}
