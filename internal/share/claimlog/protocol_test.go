package claimlog_test

import (
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// Invariant 12: each record takes effect in at most one committed transaction, and none is
// acknowledged without one. Three members work on eight records of two partitions, in random order.
func TestEachRecordIsCommittedOnce(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		b := bounds{members: 3, records: 8, claims: 60, checkpoints: 30, faults: unlimited, drops: rapid.Bool().Draw(t, "drops")}
		if b.drops {
			b.empty = recordSet(rapid.Uint8().Draw(t, "empty")) & 0b0110_1101
		}
		d := newDriver(b, mutation{})
		r := d.runAtRandom(t)
		require.Empty(t, r.failed, "%v", r.trace)
	})
}

// runAtRandom gives the actions other weights in each run, so that some runs have late markers,
// some slow readers, and some many crashes.
func (d *driver) runAtRandom(t *rapid.T) (r result) {
	var weights [actions]int
	for a := range actions {
		choices := []int{16, 48, 4}
		switch {
		case a == read:
			choices = []int{64, 16}
		case a == expireLock:
			choices = []int{8, 2, 24}
		case a >= deliver:
			choices = []int{1, 2, 4}
		}
		weights[a] = rapid.SampledFrom(choices).Draw(t, actionNames[a])
	}
	var w world
	var steps []step
	for i, choice := range rapid.SliceOfN(rapid.Uint32(), 300, 300).Draw(t, "choices") {
		if steps = d.allowed(steps, &w); len(steps) == 0 {
			break
		}
		total := 0
		for _, s := range steps {
			total += weights[s.action]
		}
		// rapid prefers small numbers, which would mostly choose the first member.
		left := int((choice+uint32(i))*2654435761>>8) % total
		s := steps[slices.IndexFunc(steps, func(s step) bool {
			left -= weights[s.action]
			return left < 0
		})]
		d.takeAndCount(&w, s)
		r.trace = append(r.trace, s)
		if r.failed = d.checkSafety(&w); r.failed == "" && i%100 == 50 {
			r.failed = d.checkProgress(w)
		}
		if r.failed != "" {
			return r
		}
	}
	r.failed = d.checkProgress(w)
	return r
}

// It takes one fault for a record to be delivered twice.
var (
	noTrimmer   = bounds{members: 2, records: 1, claims: 2, faults: 1}
	anyFaults   = bounds{members: 2, records: 1, claims: 2, faults: unlimited}
	threeClaims = bounds{members: 2, records: 1, claims: 3, faults: 2, readsLate: true}
	oneTrimmer  = bounds{members: 2, records: 1, claims: 2, checkpoints: 1, faults: 1}
	twoTrimmers = bounds{members: 2, records: 1, claims: 2, checkpoints: 2, faults: 1, readsLate: true}
	// A member may still commit a record that the group has dropped. The marker before it is no drop.
	oneDrop = bounds{members: 2, records: 2, empty: 0b01, claims: 2, faults: 2, drops: true, readsLate: true}
	// The checkpoints include the records that raise the verified offsets.
	dropAndTrimmers = bounds{members: 1, records: 2, empty: 0b01, claims: 2, checkpoints: 2, faults: 2, drops: true, readsLate: true}
)

// Every state within the bounds is safe, and from each of them the record gets finished.
func TestOneRecordIsCommittedOnceInEveryOrder(t *testing.T) {
	var taken [actions]int
	for _, b := range []bounds{anyFaults, threeClaims, oneTrimmer, twoTrimmers, oneDrop, dropAndTrimmers} {
		for a, n := range requireAllStatesHold(t, b).taken {
			taken[a] += n
		}
	}
	for a, n := range taken {
		require.Positive(t, n, "this never happens: %s", actionNames[a])
	}
}

// With 2,2,1,2 or 2,2,2,1 there are 800,000 states, all held in memory.
func TestOneRecordWithinLargerBounds(t *testing.T) {
	const usage = "set KTXN_CLAIMLOG_BOUNDS to members,claims,checkpoints,faults, such as 2,2,1,2; 3 members at most, and 255 faults are any number"
	text := os.Getenv("KTXN_CLAIMLOG_BOUNDS")
	if text == "" {
		t.Skip(usage)
	}
	b := bounds{records: 1}
	_, err := fmt.Sscanf(text, "%d,%d,%d,%d", &b.members, &b.claims, &b.checkpoints, &b.faults)
	require.NoError(t, err, usage)
	require.Contains(t, []uint8{1, 2, 3}, b.members, usage)
	requireAllStatesHold(t, b)
}

func requireAllStatesHold(t *testing.T, b bounds) *driver {
	d := newDriver(b, mutation{})
	r := d.search(true)
	require.Empty(t, r.failed, "%+v%v", b, r.trace)
	t.Logf("%+v: %d states, %d different views", b, r.states, len(d.views))
	return d
}

// mistake breaks a rule that a View cannot keep for its callers, or for the coordinator.
type mistake uint8

const (
	writesNoCheckpoint mistake = iota + 1
	deletesFirst
	deletesToCheckpoint
	foldsTooFar
	validatesBeforeClaim
	acksBeforeCommit
	acksUnknownOutcome
	beginsAtEnd
	beginsAtOwnClaim
	ignoresLostView
	ignoresOwnClaims // a View does not know whose it is, so the member keeps them from it
	ignoresAbortMarkers
	neverSkips
	keepsEpoch
	foldsGaps
	verifiesOpenClaims
	verifiesUnread
	fetchesBeforeBaseline
	replacesBaseline
	neverLooks
)

// Removing any one rule makes a check fail. With -v the test prints the shortest failing trace.
//
// Three things look like mistakes and are harmless, so the members do them in every run:
//   - A view begins late, after the member's claim was written. It begins at the log's start and
//     is read to the end, so a checkpoint tells it what was deleted.
//   - A member keeps its transaction and its records when its view is lost, and believes a
//     checkpoint that follows its own claim. What is done stays done, wherever that is written.
//   - A trimmer deletes committed claims above the group's start offset. That would be wrong if a
//     checkpoint had only this offset, but it has the ranges above too.
//
// So a late view without a checkpoint, or a surviving transaction whose open claim was deleted, needs no
// case of its own. Nor does a member that would drop its records with a lost view but ignores
// the loss. Mistakes in the order of appends to several partitions do not apply: the log has one.
func TestEachRuleIsNeeded(t *testing.T) {
	trimmed := oneTrimmer
	trimmed.readsLate = true
	for _, c := range []struct {
		name     string
		mutation mutation
		bounds   bounds
		// caughtBy is the check that fails first. A second one fails if the first is not made, and
		// shows the harm.
		caughtBy []check
	}{
		{"no wait for an open claim", mutation{broken: claimlog.WaitForOpen}, noTrimmer, []check{committedTwice}},
		{"no wait, with a trimmer", mutation{broken: claimlog.WaitForOpen}, trimmed, []check{committedTwice}},
		{"no wait, with two trimmers", mutation{broken: claimlog.WaitForOpen}, twoTrimmers, []check{committedTwice}},
		{"validated before the claim is read", mutation{broken: claimlog.ReadToClaim}, noTrimmer, []check{committedTwice}},
		{"validated before a new view is read", mutation{broken: claimlog.ReadToEnd}, trimmed, []check{committedTwice}},
		{"open claims are deleted", mutation{broken: claimlog.KeepOpen}, trimmed, []check{committedTwice}},
		{"the checkpoint is empty", mutation{broken: claimlog.WriteCheckpoint}, trimmed, []check{committedTwice}},
		{"no checkpoint is written", mutation{mistake: writesNoCheckpoint}, trimmed, []check{viewHasLostEntries, committedTwice}},
		{"deleted before the checkpoint is written", mutation{mistake: deletesFirst}, trimmed, []check{viewHasLostEntries, committedTwice}},
		{"more is deleted than the checkpoint covers", mutation{mistake: deletesToCheckpoint}, trimmed, []check{viewHasLostEntries, committedTwice}},
		{"folded beyond the start offset", mutation{mistake: foldsTooFar}, trimmed, []check{falselyDone, recordLost}},
		{"validated before the claim is written", mutation{mistake: validatesBeforeClaim}, noTrimmer, []check{committedTwice}},
		{"acknowledged before the commit", mutation{mistake: acksBeforeCommit}, noTrimmer, []check{recordLost}},
		{"acknowledged when the outcome is unknown", mutation{mistake: acksUnknownOutcome}, noTrimmer, []check{recordLost}},
		{"a view begins at the end of the log", mutation{mistake: beginsAtEnd}, noTrimmer, []check{viewHasLostEntries, committedTwice}},
		{"a view begins at the own claim", mutation{mistake: beginsAtOwnClaim}, noTrimmer, []check{viewHasLostEntries, committedTwice}},
		{"a lost view reads on", mutation{mistake: ignoresLostView}, trimmed, []check{committedTwice}},
		{"own earlier claims are ignored", mutation{mistake: ignoresOwnClaims}, noTrimmer, []check{committedTwice}},
		{"own earlier claims are ignored, with a trimmer", mutation{mistake: ignoresOwnClaims}, trimmed, []check{committedTwice}},
		{"EndTxn arrives twice and bumps no epoch", mutation{mistake: keepsEpoch}, noTrimmer, []check{committedTwice}},
		{"abort markers are ignored", mutation{mistake: ignoresAbortMarkers}, noTrimmer, []check{noProgress}},
		{"duplicates are not acknowledged", mutation{mistake: neverSkips}, noTrimmer, []check{noProgress}},
		{"a checkpoint forgets a gap", mutation{mistake: foldsGaps}, dropAndTrimmers, []check{falselyDone, noProgress}},
		{"an open claim counts as verified", mutation{mistake: verifiesOpenClaims}, dropAndTrimmers, []check{falselyVerified, noProgress}},
		{"a gap is verified without reading it", mutation{mistake: verifiesUnread}, dropAndTrimmers, []check{falselyVerified, noProgress}},
		{"fetched before the baseline is stored", mutation{mistake: fetchesBeforeBaseline}, oneDrop, []check{falselyVerified, noProgress}},
		{"each member stores a baseline", mutation{mistake: replacesBaseline}, oneDrop, []check{falselyVerified, noProgress}},
		{"no one looks for dropped records", mutation{mistake: neverLooks}, oneDrop, []check{noProgress}},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := newDriver(c.bounds, c.mutation)
			for _, want := range c.caughtBy {
				r := d.search(want == noProgress)
				require.Equal(t, want, r.failed, "%v", r.trace)
				t.Logf("%s, after %d steps (%d states)%v", r.failed, len(r.trace), r.states, r.trace)
				d.without = want
			}
		})
	}
}
