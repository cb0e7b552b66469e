package state_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txntest"
)

// docs/reference/state-rebuild.md advises a full copy if the input is not whole.
func TestTableLacksDeletedInputUntilItIsRebuiltFromAFullCopy(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := newTally(e)
		s.click(0, "a")
		require.NoError(t, s.run())
		s.click(0, "b", "b", "b")
		var logStart kadm.Offsets
		logStart.AddOffset(s.input, 0, 3, -1)
		deleted, err := s.admin().DeleteRecords(t.Context(), logStart)
		require.NoError(t, err)
		require.NoError(t, deleted.Error())
		require.NoError(t, s.run(), "by default, the loop continues")
		require.Equal(t, map[string]int{"a": 1, "b": 1}, s.counts())

		s.input = "all-clicks"
		s.click(0, "a", "b", "b", "b") // from the other system
		s.rebuild()
		require.Equal(t, map[string]int{"a": 1, "b": 3}, s.counts())
	}, txntest.SeedTopics(1, "clicks", "all-clicks"))
}

func TestANewGroupThatMustNotSkipCountsItsInputAndStopsAtDeletedRecords(t *testing.T) {
	for _, page := range []string{"docs/reference/state.md", "docs/reference/txnloop.md"} {
		text, err := os.ReadFile("../" + page)
		require.NoError(t, err)
		isQuoted := strings.Contains(string(text), "`kgo.ConsumeResetOffset(kgo.NoResetOffset().AtStart())`")
		require.True(t, isQuoted, "%s advises this option", page) // require.Contains would print the whole page
	}
	advised := kgo.ConsumeResetOffset(kgo.NoResetOffset().AtStart())
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := newTally(e)
		s.click(0, "alice", "alice", "bob")
		require.NoError(t, s.loop(s.table(), advised).Run(e.Within(10*time.Second)))
		require.Equal(t, map[string]int{"alice": 2, "bob": 1}, s.counts())

		s.click(0, "deleted", "bob")
		var logStart kadm.Offsets
		logStart.AddOffset(s.input, 0, 4, -1)
		deleted, err := s.admin().DeleteRecords(t.Context(), logStart)
		require.NoError(t, err)
		require.NoError(t, deleted.Error())
		require.ErrorIs(t, s.loop(s.table(), advised).Run(e.Within(10*time.Second)), kerr.OffsetOutOfRange)
	}, txntest.SeedTopics(1, "clicks"))
}
