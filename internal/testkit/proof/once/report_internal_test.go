package once

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// reportOf returns the report of a run with three inputs in which no figure is 0.
func reportOf(cfg Config, output string) Report {
	r := newReport(cfg, Spec("4.4.0", 3))
	for f := range r.Figures {
		r.Figures[f] = 1
	}
	read := newTally(3)
	for value := range strings.FieldsSeq(output) {
		read.add(value)
	}
	r.Counts = []Count{read.count("kgo")}
	return r
}

func TestRunFailsUnlessEachInputIsThereOnce(t *testing.T) {
	require.NoError(t, reportOf(Config{}, "2 0 1").check())
	require.ErrorContains(t, reportOf(Config{}, "0 1 1 2").check(), "input 1 2 times")
	require.ErrorContains(t, reportOf(Config{}, "0 1").check(), "input 2 0 times")
	require.ErrorContains(t, reportOf(Config{}, "0 1 2 3 -1 x").check(), "3 other records")
}

func TestRunWithoutClaimLogNeedsDuplicatesAndAllInputs(t *testing.T) {
	cfg := Config{NoClaimLog: true}
	require.NoError(t, reportOf(cfg, "0 1 1 2").check())
	require.ErrorContains(t, reportOf(cfg, "0 1 2").check(), "no duplicate")
	require.ErrorContains(t, reportOf(cfg, "0 1 1").check(), "1 never")
}

func TestRunFailsIfAFigureIsZero(t *testing.T) {
	for _, f := range []Figure{kills.at(afterCommit), stops, trims, duplicates, suppressed, nodeKills, leaderMoves, coordinatorMoves} {
		r := reportOf(Config{KillNodeEvery: time.Second}, "0 1 2")
		r.Figures[f] = 0
		require.ErrorContains(t, r.check(), "it had no "+string(f))
	}
}
