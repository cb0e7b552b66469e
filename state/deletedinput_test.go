package state_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txntest"
)

// docs/reference/state-rebuild.md advises a full copy if the input is not whole.
func TestTableLacksDeletedInputUntilItIsRebuiltFromAFullCopy(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := newTally(e)
		s.click(0, "a")
		require.NoError(t, s.run())
		s.click(0, "b", "b", "b")
		s.deleteInputBelow(3)
		require.ErrorIs(t, s.run(), state.ErrMismatch)
		require.Equal(t, map[string]int{"a": 1}, s.counts())
		require.NoError(t, s.loop(s.table(state.AcceptOffsets())).Run(e.Within(10*time.Second)))
		require.Equal(t, map[string]int{"a": 1, "b": 1}, s.counts())

		s.input = "all-clicks"
		s.click(0, "a", "b", "b", "b") // from the other system
		s.rebuild()
		require.Equal(t, map[string]int{"a": 1, "b": 3}, s.counts())
	}, txntest.SeedTopics(1, "clicks", "all-clicks"))
}

func TestTableWithItsOwnResetOffsetContinuesPastDeletedInput(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := newTally(e)
		s.click(0, "alice")
		require.NoError(t, s.run())
		s.click(0, "deleted", "bob")
		s.deleteInputBelow(2)
		require.NoError(t, s.loop(s.table(), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart())).Run(e.Within(10*time.Second)))
		require.Equal(t, map[string]int{"alice": 1, "bob": 1}, s.counts())
	}, txntest.SeedTopics(1, "clicks"))
}

func TestTableContinuesIfRetentionDeletesOnlyInputThatItHas(t *testing.T) {
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		s := newTally(e)
		s.click(0, "before the group", "alice")
		s.deleteInputBelow(1)
		require.NoError(t, s.run())
		s.click(0, "alice")
		s.deleteInputBelow(2)
		require.NoError(t, s.run())
		require.Equal(t, map[string]int{"alice": 2}, s.counts())
	}, txntest.SeedTopics(1, "clicks"))
}

func (s *tally) deleteInputBelow(offset int64) {
	var logStart kadm.Offsets
	logStart.AddOffset(s.input, 0, offset, -1)
	deleted, err := s.admin().DeleteRecords(s.T.Context(), logStart)
	require.NoError(s.T, err)
	require.NoError(s.T, deleted.Error())
}
