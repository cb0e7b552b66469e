package publishtest_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/txnsession"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	defaultSeeds = 30
	manySeeds    = 300
)

// These events are counted, besides the flaws, outages and fates that have hit a call.
const (
	passedSeed          = "passed seed"
	sharedInWave        = "shared transaction"
	canceledCall        = "canceled call"
	repeatedCall        = "repeated call"
	fencedCall          = "fenced call"
	unknownOutcome      = "unknown outcome"
	unknownButCommitted = "unknown but committed"
	lostRequest         = "lost request"
	lostProduceResponse = "lost Produce response"
	lostEndTxnResponse  = "lost EndTxn response"
	lostMarker          = "lost marker"
)

// requiredEvents must all happen in a run of defaultSeeds or more. Otherwise the run would prove too little.
var requiredEvents = []string{
	sharedInWave, canceledCall, repeatedCall, fencedCall,
	lostRequest, lostProduceResponse, lostEndTxnResponse,
	string(nilRecord), string(illegalTopic), string(oversized), string(rejected), string(missingTopic), string(hookPanic),
	string(cut), string(blackhole), string(nodeKill), string(nodeFreeze), string(markerStall), string(offline),
	string(closed), string(killed), string(takenOver),
}

// rareEvents must also happen in a run of manySeeds or more. In a shorter run they depend on the scheduler.
var rareEvents = []string{unknownOutcome, unknownButCommitted, lostMarker}

// tally counts the events of all seeds. Only a test's own goroutine uses it.
type tally map[string]int

func (t tally) add(event string) { t[event]++ }

// The seeds run one after another, so that the sessions of two processes get different tags.
func TestEachCallIsWholeOrAbsentAsReported(t *testing.T) {
	events := make(tally)
	first, count := testkit.Seeds(t, defaultSeeds)
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("KTXN_SEED=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { newWorld(t, seed, events).run() })
		})
	}
	t.Log(events)
	var required []string
	if events[passedSeed] >= defaultSeeds {
		required = append(required, requiredEvents...)
		for _, n := range sessionCounts {
			required = append(required, fmt.Sprint(n, " sessions"))
		}
	}
	if events[passedSeed] >= manySeeds {
		required = append(required, rareEvents...)
	}
	for _, event := range required {
		assert.Positive(t, events[event], "no seed has had the event %q", event)
	}
}

func (w *world) run() {
	first := w.newProcess("a")
	last := first
	if w.plan.Fate != survives {
		last = w.newProcess("b")
	}
	require.NoError(w, first.pub.Initialize(w.Context()))
	w.runWaves(first, last)
	w.awaitCallers()

	testkit.Pause(w.plan.Timeout + 30*time.Second) // abandoned transactions time out, and lost markers are repaired
	if w.plan.Fate == takenOver {
		for _, c := range first.publishBurst() {
			require.True(w, txnsession.IsFenced(c.err), "%v is not fenced after a takeover", c)
		}
	}
	for _, c := range last.publishBurst() {
		require.True(w, c.hasSucceeded(), "%v has failed after the faults", c)
	}
	require.NoError(w, last.pub.Close(w.Context()))

	w.checkTopics()
	for _, c := range w.calls {
		w.checkResult(c)
	}
	for _, p := range w.processes {
		p.checkMetrics()
	}
	w.countLosses()
	w.events.add(fmt.Sprint(w.plan.Sessions, " sessions"))
	w.events.add(passedSeed)
}

// runWaves returns when the last fault is over. It does not wait for the callers, so a call can meet several outages.
func (w *world) runWaves(first, last *process) {
	w.isLossy.Store(true)
	defer w.isLossy.Store(false)
	defer door.Of(w.cluster).EndOutdatedResponses()
	first.startCallers(w.rng, 0)
	for wave := range waves {
		close(w.waveBegun[wave])
		isHandOverDue := first != last && wave == w.plan.FateWave
		if isHandOverDue {
			rng := fork(w.rng)
			w.running.Go(func() { first.handOver(rng, last) })
		}
		if w.plan.hasFaults() {
			w.suffer(w.plan.Outages[wave])
		}
		testkit.Pause(upTo(w.rng, 4*time.Second))
	}
}

// publishBurst makes so many concurrent calls that some must share a transaction.
func (p *process) publishBurst() []*call {
	calls := make([]*call, max(8, p.plan.Sessions/4))
	for i := range calls {
		calls[i] = plainCall(fmt.Sprint(p.name, "-burst-", i))
		p.running.Go(func() { p.publish(calls[i]) })
	}
	p.awaitCallers()
	return calls
}
