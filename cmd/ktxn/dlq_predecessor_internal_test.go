package main

import (
	"strings"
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

// docs/reference/command-dlq.md advises always passing --from. The real predecessor has left no letters.
func TestReassignWithoutFromTakesTheLettersOfAStoppedService(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	nightly, green := k.strand("of the nightly job")
	k.requireAgain(0, green, "--from", k.replayReader("billing", k.input))
	k.requireAgain(1, green)
	require.Equal(t, []string{"of the nightly job for " + nightly, "of the nightly job for " + green}, k.replayedTags(k.input))
}

// docs/command.md advises --reassign after a group is replaced, and never starting the old group again.
func TestReplacedGroupGetsItsLettersOnlyWithReassign(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.produce(k.order(0, "ann", "bad order"))
	require.Equal(t, 1, k.failuresOf("billing", 1))
	k.catchUp("billing-v2")
	k.replay(exitOK)
	require.Zero(t, k.failuresOf("billing-v2", 1), "the copy is tagged for billing")

	k.replay(exitOK, strings.Fields("--group billing-v2 --reassign --from billing")...)
	require.Equal(t, 1, k.failuresOf("billing-v2", 1))
	require.Equal(t, 1, k.failuresOf("billing", 2), "the old group processes its copy too if it runs again")
}
