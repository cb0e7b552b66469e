package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReassignDoesNotGuessThePredecessor(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	nightly, green := k.strand("of the nightly job")
	billing := k.replayReader("billing", k.input)
	k.produce(k.letterFor(billing, "of billing"))

	result := k.replayAfterDryRun(exitFailed, "groups that have stopped: "+nightly+"; add --from", "--group", green, "--reassign")
	require.Zero(t, result.Replayed)
	k.requireAgain(0, green, "--from", billing)
	require.Equal(t, []string{"of the nightly job for " + nightly, "of billing for " + green}, k.replayedTags(k.input))
}

func TestReassignNeedsNoFromIfNothingIsStranded(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue, green := k.strand("a")
	k.catchUp(blue)
	k.produce(k.letterFor(blue, "b"))
	result, _ := k.replay(exitOK, "--group", green, "--reassign")
	require.EqualValues(t, 1, result.Replayed)
}

func TestReassignWarnsOfAnUnknownFrom(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue, green := k.strand("a")
	require.Contains(t, k.requireAgain(0, green, "--from", "bleu"), "group bleu is not known to read any topic")
	require.NotContains(t, k.requireAgain(1, green, "--from", blue), "is not known")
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
