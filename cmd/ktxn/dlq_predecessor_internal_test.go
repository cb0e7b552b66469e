package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReassignDoesNotGuessBetweenTwoPredecessors(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	nightly, green := k.strand("of the nightly job")
	billing := k.replayReader("billing", k.input)
	k.produce(k.letterFor(billing, "of billing"))

	warning := "not sending 1 dead letter replayed for the stopped group " + nightly + ": 0:0."
	result := k.replayAfterDryRun(exitOK, warning, "--group", green, "--reassign")
	require.Equal(t, replayResult{Topic: k.letters, Replayed: 1, BySource: map[string]int64{k.input: 1}}, result)
	k.catchUp(green)

	// Nothing is pending in a rerun, which must not guess either.
	require.Contains(t, k.requireAgain(0, green), "--group "+green+" --reassign --from="+nightly+"\n")
	k.requireAgain(1, green, "--from", nightly)
}

func TestRerunWithoutFromLeavesTheLettersOfAnotherService(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.produce(k.letterFor(k.replayReader("nightly", k.input), "of the nightly job"))
	blue, green := k.strand("of blue")
	k.requireAgain(1, green, "--from", blue)
	k.catchUp(green)
	require.Contains(t, k.requireAgain(0, green), "also gets the dead letters of "+blue)
}

func TestReassignInfersTheOnlyPredecessor(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue, green := k.strand("a")
	k.replayReader("nightly", k.input)
	k.produce(k.letterFor(blue, "b"), k.letterFor(green, "c"), k.letter("of an unknown group"))
	require.NotContains(t, k.requireAgain(1, green), "not sending")
}

func TestReassignWarnsOfAnUnknownFrom(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue, green := k.strand("a")
	require.Contains(t, k.requireAgain(0, green, "--from", "bleu"), "group bleu is not known to read any topic")
	require.NotContains(t, k.requireAgain(1, green, "--from", blue), "is not known")
}
