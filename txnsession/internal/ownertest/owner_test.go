package ownertest_test

import (
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnsession"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// eachSeed runs the seeds one after another, so that the sessions of two processes get different tags.
func eachSeed(t *testing.T, all uint64, kind clusterKind, test func(*world)) {
	t.Helper()
	first, count := testkit.Seeds(t, all)
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint("KTXN_SEED=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				checkLeaks(t)
				test(newWorld(t, seed, kind))
			})
		})
	}
}

var losses = []faultnet.Action{faultnet.CutAfter, faultnet.CutBefore, faultnet.Delay}

// suffer runs a new process through faults, and calls meanwhile once its pool is initialized.
func (w *world) suffer(faults []faultnet.Action, meanwhile func()) *process {
	p := w.newProcess()
	heal := p.inject(faults...)
	p.initialize()
	stop := p.serve(1+w.intN(w.size+1), pick(w, 100*time.Millisecond, time.Second))
	var other sync.WaitGroup
	other.Go(meanwhile)
	p.disrupt()
	testkit.Pause(w.upTo(2 * time.Second))
	heal()
	stop()
	other.Wait()
	return p
}

func TestPoolWithoutARivalNeverStops(t *testing.T) {
	eachSeed(t, 150, clusterKind{mayExpire: true}, func(w *world) {
		p := w.suffer(losses, func() {})
		require.NoError(w, p.useEveryID())
		p.requireReportedOutcomes()
	})
}

// A request that arrives after its retry can look like a successor: see docs/internals/ownership.md.
func TestLateRequestsAreNoFence(t *testing.T) {
	stopped := 0
	eachSeed(t, 50, clusterKind{}, func(w *world) {
		p := w.suffer([]faultnet.Action{faultnet.CutAfter, faultnet.CutLate}, func() {})
		if err := p.useEveryID(); err != nil {
			stopped++
			require.False(w, txnsession.IsFenced(err), "%v", err)
			require.ErrorIs(w, err, kerr.ProducerFenced)
			require.ErrorContains(w, err, "cannot tell")
		}
	})
	t.Logf("%d pools have stopped", stopped)
}

// A transaction that times out before any response has confirmed it can look like a successor's there: see
// docs/internals/ownership.md.
func TestSkippedEpochIsNoFence(t *testing.T) {
	stopped := 0
	eachSeed(t, 50, clusterKind{isKafka400: true}, func(w *world) {
		p := w.suffer(losses, func() {})
		if err := p.useEveryID(); err != nil {
			stopped++
			require.False(w, txnsession.IsFenced(err), "%v", err)
			require.ErrorContains(w, err, "cannot tell")
		}
		p.requireReportedOutcomes()
	})
	t.Logf("%d pools have stopped", stopped)
}

func TestOlderPoolNeverTakesAnIDBack(t *testing.T) { testTakeover(t, 100, clusterKind{}) }

func TestOlderPoolNeverTakesAnIDBackIfAbortsSkipAnEpoch(t *testing.T) {
	testTakeover(t, 50, clusterKind{isKafka400: true})
}

func testTakeover(t *testing.T, seeds uint64, kind clusterKind) {
	t.Helper()
	eachSeed(t, seeds, kind, func(w *world) {
		rival := w.newProcess()
		older := w.suffer(losses, func() {
			testkit.Pause(w.upTo(2 * w.timeout))
			rival.initialize()
			for range w.intN(2 * w.size) { // few, so that its epochs stay close to the older pool's
				_ = rival.do(rival.kit.Within(time.Minute), pick(w, nil, errRollback, errRollback))
				testkit.Pause(w.upTo(time.Second))
			}
		})
		err := older.useEveryID()
		if kind.isKafka400 && !txnsession.IsFenced(err) { // it has stopped before the takeover, as in TestSkippedEpochIsNoFence
			require.ErrorContains(w, err, "cannot tell")
		} else {
			require.True(w, txnsession.IsFenced(err), "%v", err)
		}
		require.NoError(w, rival.useEveryID())
		rival.requireReportedOutcomes()
	})
}
