package inboxtest_test

import (
	"database/sql"
	"errors"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/internal/testkit/dbtest"
	"github.com/ktxn/ktxn/txnloop"
)

// documentedOffsets runs the reference's query for a group with one partition. It returns false if there is no row.
func (k *kit) documentedOffsets() (lowest, highest int64, hasMarks bool) {
	k.Helper()
	page, err := os.ReadFile("../../../docs/reference/inbox.md")
	require.NoError(k, err)
	query := regexp.MustCompile("(?s)### Finding the offsets yourself.*?```sql\n(.*?);").FindStringSubmatch(string(page))[1]
	query = strings.Replace(query, "'billing'", "'"+k.group+"'", 1)
	if k.d.Kind == dbtest.SQLite {
		query = strings.ReplaceAll(query, ".group", `."group"`)
	}
	err = k.plain.QueryRowContext(k.Context(), query).Scan(new(string), new(int), &lowest, &highest)
	if errors.Is(err, sql.ErrNoRows) {
		return 0, 0, false
	}
	require.NoError(k, err)
	return lowest, highest, true
}

// takeOver begins the group at offset 20, with a copy of offset 7. It then has marks from 20 to 25.
func (k *loopKit) takeOver(opts ...txnloop.Opt) {
	k.Helper()
	originals := k.produce(20)
	k.commitOffset(0, 20)
	k.replay(originals[7])
	k.process(1, k.handler(apply), opts...)
	k.processNew(5, opts...)
}

func TestRewindStaysOutOfThePredecessorsWork(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		k.takeOver(txnloop.Concurrency(4))
		lowest, highest, _ := k.documentedOffsets()
		require.Equal(k, []int64{20, 25}, []int64{lowest, highest})

		k.loseFrom(21)
		k.produce(1)
		for _, h := range []txnloop.Handler{k.handler(apply), k.execOnly(apply)} {
			require.ErrorContains(k, k.start(h, txnloop.Concurrency(4)).outcome(1), "to offset 20 ")
		}
	})
}

// docs/reference/inbox.md advises against such a rewind. TestRewindStaysOutOfThePredecessorsWork shows that the
// documented offsets are not that low.
func TestRewindToBeforeATakeoverRepeatsThePredecessorsEffects(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.processNew(2)
		k.group = "green"
		k.configure()
		k.commitOffset(0, 2)
		k.processNew(2)

		k.commitOffset(0, 2)
		k.process(2, k.handler(apply))
		require.Equal(k, upTo(4), k.effects())

		k.commitOffset(0, 1)
		k.process(3, k.handler(apply))
		require.Equal(k, append(upTo(4), 1), k.effects())
	})
}

// An origin can be in another partition than its copy, so its mark can be the only one that a restore leaves there.
func TestOriginsMarkAloneNamesNoOffset(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		k.takeOver()
		k.loseFrom(20)
		_, _, hasMarks := k.documentedOffsets()
		require.False(k, hasMarks)
		k.produce(1)
		require.ErrorContains(k, k.start(k.handler(apply)).outcome(1), "to where the group began")
	})
}

func TestMarkOfARecordThatTheGroupHasReadGetsNoTwin(t *testing.T) {
	onEach(t, func(k *kit) {
		k.call(apply, records(0, 1)...)
		k.call(apply, copiesOf(2, records(0)...)...)
		lowest, _, _ := k.documentedOffsets()
		require.Zero(k, lowest)
	})
}

// The origins' marks and their twins fill one batch, and a part of the next.
func TestTrimmedOriginLeavesNoFloorBeforeTheGroupBegan(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		k.call(ignore, copiesOf(1000, records(upTo(510)...)...)...)
		k.commitOffset(0, 1510)
		k.expireMarksBelow(1000)
		require.Equal(k, 1000, k.trim())
		lowest, _, _ := k.documentedOffsets()
		require.EqualValues(k, 1000, lowest)

		k.expireMarksBelow(1001)
		require.Equal(k, 21, k.trim())
		require.Equal(k, []int{1001}, k.ints("SELECT min(inbox.offset) FROM inbox"))
	})
}

// The group has rejected its first two records, and the second was replayed a day after the first.
func TestOriginOfTheGroupsFirstRecordIsNotTrimmedWithoutAFloor(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		originals := k.produce(3)
		k.process(3, k.handler(failing(inbox.Reject(errBad), 0, 1)))
		k.replay(originals[0])
		k.process(1, k.handler(apply))
		k.expireMarksBelow(4)
		k.replay(originals[1])
		k.process(1, k.handler(apply))
		k.trim()

		k.commitOffset(0, 0)
		k.process(5, k.handler(apply))
		require.ElementsMatch(k, upTo(3), k.effects())
	})
}

func TestTrimmedOriginAmongTheGroupsMarksRaisesTheFloor(t *testing.T) {
	onLoop(t, dbtest.Kinds(), func(k *loopKit) {
		originals := k.produce(10)
		k.process(10, k.handler(failing(inbox.Reject(errBad), 7)))
		k.expireMarksBelow(7)
		require.Equal(k, 7, k.trim())
		k.replay(originals[7])
		k.process(1, k.handler(apply))
		k.expireMarksBelow(8)
		require.Equal(k, 2, k.trim())
		k.commitOffset(0, 7)
		require.ErrorIs(k, k.start(k.handler(apply)).outcome(1), inbox.ErrTrimmed)
	})
}
