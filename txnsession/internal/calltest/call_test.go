package calltest_test

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// misuseSeeds is the default number of seeds for each kind of program that makes mistakes.
const misuseSeeds = 150

func TestRandomCalls(t *testing.T) {
	runSeeds(t, misuseSeeds, func(t *testing.T, seed uint64, seen *coverage) {
		t.Helper()
		seen.require(callPoolPrepare, callPoolErr)
		w := newWorld(t, seed, seen)
		w.makeCalls()
		w.checkRecovery()
		w.check(w.shutDown())
	})
}

// runSeeds runs the seeds one after another, so that two sessions with the same ID get different tags.
func runSeeds(t *testing.T, defaultSeeds uint64, run func(t *testing.T, seed uint64, seen *coverage)) {
	t.Helper()
	first, count := testkit.Seeds(t, defaultSeeds)
	seen := newCoverage()
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("KTXN_SEED=", seed), func(t *testing.T) {
			defer reportLeak(t)
			synctest.Test(t, func(t *testing.T) { run(t, seed, seen) })
		})
	}
	if count >= correctSeeds && !t.Failed() {
		seen.checkCalls(t)
	}
	if count >= coveringSeeds && !t.Failed() {
		seen.check(t)
	}
}

// reportLeak must be deferred. synctest.Test panics if a goroutine outlives its seed, which would end the other seeds
// too. TestMain prints the goroutine.
func reportLeak(t *testing.T) {
	if cause := recover(); cause != nil {
		t.Errorf("leak: %v", cause)
	}
}

func (w *world) check(committed []*kgo.Record) {
	m := newModel(w, committed)
	for _, r := range m.records {
		m.checkReport(r)
		m.checkCommitted(r)
		m.checkMissing(r)
	}
	m.checkDropsAreCounted()
	m.checkDropsAreLogged()
	m.checkFailuresHaveACause()
	m.checkWaitsAreLogged()
	m.checkPoolPrepares()
	m.checkPoolErrs()
}
