package inboxtest_test

import (
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/ktxn/ktxn/inbox"
	"github.com/ktxn/ktxn/txnloop"
)

// Released versions have stored the rows in this file. If one of its tests fails, change the code.

// insertRow inserts a row for partition 0 without the inbox's code.
func (k *kit) insertRow(group, topic string, offset, hash int64) {
	k.Helper()
	const columns = `"group", topic, "partition", "offset", hash_v1`
	k.exec(fmt.Sprintf(`INSERT INTO inbox (%s) VALUES ('%s', '%s', 0, %d, %d)`, columns, group, topic, offset, hash))
}

// A table has this row after offsets 0 to 11 were trimmed. The cluster chooses the topic's ID.
func TestReleasedFloorEndsRun(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.produce(20)
		metadata, err := kadm.NewClient(k.raw).Metadata(k.Context(), k.in)
		require.NoError(k, err)
		id := metadata.Topics[k.in].ID
		k.insertRow(k.group, k.in, 12, int64(binary.BigEndian.Uint64(id[:8])^binary.BigEndian.Uint64(id[8:])))

		err = k.start(k.handler(apply)).outcome(1)
		require.ErrorIs(k, err, inbox.ErrTrimmed)
		require.ErrorContains(k, err, "to offset 12 or later")
	})
}

// A table has these rows for the origin of a copy: a mark at offset 7, and its twin. The group began at 20.
func TestReleasedTwinKeepsARewindAboveItsMark(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.produce(20)
		k.commitOffset(0, 20)
		k.insertRow(k.group, k.in, 7, -6021399817874268867)
		k.insertRow(k.group, k.in, 7, 6021399817874268866)
		k.processNew(1, txnloop.Concurrency(4)) // offset 20 must be committed first, since a database loses its latest commits
		k.processNew(4, txnloop.Concurrency(4))

		k.loseFrom(21)
		k.produce(1)
		require.ErrorContains(k, k.start(k.handler(apply), txnloop.Concurrency(4)).outcome(1), "to offset 20 ")
	})
}

// A table keeps this row if a process dies during a trial. The row belongs to no group.
func TestReleasedTrialRowIsNotTakenForAMark(t *testing.T) {
	onLoop(t, sqlite, func(k *loopKit) {
		k.insertRow("", "(isolation v1)", 3, 0)
		k.processNew(5)
		require.Equal(k, upTo(5), k.effects())
		k.expireMarksBelow(5)
		require.Equal(k, 5, k.trim())
		require.Equal(k, []int{3}, k.ints("SELECT inbox.offset FROM inbox WHERE topic = '(isolation v1)'"))
	})
}
