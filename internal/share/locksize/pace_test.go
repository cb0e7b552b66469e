package locksize_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/share/locksize"
)

// cost is the time that an application takes for a batch.
type cost struct{ fixed, perRecord time.Duration }

// feed gives p some rounds of batches, each as large as p allows, and returns their sizes.
func feed(p *locksize.Pace, c cost, isBatch bool, rounds int) (sizes []int) {
	for range rounds {
		n := p.Records()
		sizes = append(sizes, n)
		p.Note(locksize.Work{Records: n, Took: c.fixed + time.Duration(n)*c.perRecord, IsBatch: isBatch})
	}
	return sizes
}

func warmPace() *locksize.Pace {
	p := new(locksize.Pace)
	feed(p, cost{perRecord: time.Microsecond}, true, 5)
	return p
}

func TestPaceFindsWhatTakesSoon(t *testing.T) {
	for name, tc := range map[string]struct {
		cost    cost
		isBatch bool
		want    []int
	}{
		"10 µs":                  {cost{perRecord: 10 * time.Microsecond}, true, []int{1, 17, 289, 4913, 10_000, 10_000}},
		"10 µs and a commit":     {cost{30 * time.Millisecond, 10 * time.Microsecond}, true, []int{1, 17, 289, 4913, 10_000, 10_000}},
		"7 ms, one by one":       {cost{perRecord: 7 * time.Millisecond}, false, []int{1, 17, 286, 286, 286}},
		"7 ms, in batches":       {cost{perRecord: 7 * time.Millisecond}, true, []int{1, 17, 286, 143, 286, 143}},
		"40 s, one by one":       {cost{perRecord: 40 * time.Second}, false, []int{1, 1, 1, 1, 1, 1, 1, 1, 1, 1}},
		"40 s, with rare trials": {cost{perRecord: 40 * time.Second}, true, []int{1, 1, 2, 1, 1, 1, 1, 1, 1, 2, 1}},
		"a bulk load of 1 s":     {cost{fixed: time.Second}, true, []int{1, 2, 8, 32, 128, 512}},
		"a bulk load of 20 s":    {cost{fixed: 20 * time.Second}, true, []int{1, 1, 2, 8, 32, 128, 512}},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, tc.want, feed(new(locksize.Pace), tc.cost, tc.isBatch, len(tc.want)))
		})
	}
}

func TestTrialLastsUntilItGetsTwoRecords(t *testing.T) {
	var p locksize.Pace
	var sizes []int
	for _, got := range []int{1, 1, 1, 1, 2} {
		p.Note(locksize.Work{Records: got, Took: 3 * time.Second, IsBatch: true})
		sizes = append(sizes, p.Records())
	}
	require.Equal(t, []int{1, 2, 3, 3, 8}, sizes)
}

// A quick failure, as in an outage, says nothing about the trial.
func TestTrialEndsIfItRunsOutOfTime(t *testing.T) {
	for took, want := range map[time.Duration]int{28 * time.Second: 1, time.Millisecond: 3} {
		var p locksize.Pace
		job := cost{perRecord: 20 * time.Second}
		feed(&p, job, true, 2)
		p.Note(locksize.Work{Records: 2, Took: took, End: locksize.Failed, IsBatch: true})
		p.Note(locksize.Work{Records: 1, Took: job.perRecord, IsBatch: true})
		require.Equal(t, want, p.Records(), "after a failure that took %v", took)
	}
}

func TestPaceShrinksAfterOneSlowBatch(t *testing.T) {
	for name, tc := range map[string]struct {
		work locksize.Work
		want int
	}{
		"finished":  {locksize.Work{Records: 100, Took: 50 * time.Second, IsBatch: true}, 4},
		"cut":       {locksize.Work{Records: 10, Took: time.Second, End: locksize.Cut}, 20},
		"timed out": {locksize.Work{Records: 100, Took: 50 * time.Second, End: locksize.Failed}, 4},
		"a trickle": {locksize.Work{Records: 1, Took: 500 * time.Millisecond}, 4},
	} {
		t.Run(name, func(t *testing.T) {
			p := warmPace()
			p.Note(tc.work)
			require.Equal(t, tc.want, p.Records())
		})
	}
}

func TestQuickFailuresAreNoQuickWork(t *testing.T) {
	for _, end := range []locksize.End{locksize.Failed, locksize.Skipped} {
		var fresh, slow locksize.Pace
		feed(&slow, cost{perRecord: time.Minute}, false, 1)
		for range 10 {
			fresh.Note(locksize.Work{Records: fresh.Records(), End: end})
			slow.Note(locksize.Work{Records: 1, End: end})
		}
		require.Equal(t, locksize.Sample, fresh.Records())
		require.Equal(t, 1, slow.Records())
	}
}

// Among concurrent calls, the quick ones return first.
func TestOneQuickConcurrentCallAllowsLittle(t *testing.T) {
	var p locksize.Pace
	p.Note(locksize.Work{Records: 1, Took: time.Millisecond, Concurrency: 64})
	require.Equal(t, 17, p.Records())
	for range 63 {
		p.Note(locksize.Work{Records: 1, Took: 4 * time.Second, Concurrency: 64})
	}
	require.Equal(t, 32, p.Records())
}

func TestPatienceOutlastsTheUsualWork(t *testing.T) {
	require.Equal(t, 5*time.Second, warmPace().Patience())
	var bulk locksize.Pace
	feed(&bulk, cost{fixed: 20 * time.Second}, true, 5)
	require.Equal(t, 40*time.Second, bulk.Patience())
}
