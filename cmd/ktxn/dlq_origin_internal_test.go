package main

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/replaytag"
)

// lastInput returns the last record of the input.
func (k *loopKit) lastInput() *kgo.Record {
	k.Helper()
	k.awaitMarkers(k.input)
	records := k.committed(k.input)
	return records[len(records)-1]
}

// requeue forwards a record to the end of its partition, and returns the new record.
func (k *loopKit) requeue(r *kgo.Record) *kgo.Record {
	k.Helper()
	k.produce(&kgo.Record{Topic: r.Topic, Key: r.Key, Value: r.Value, Headers: r.Headers})
	return k.lastInput()
}

// rejectAsReleased writes a dead letter that keeps the origin and the producer header. A loop leaves the producer header
// out, but Kafka Connect and Spring Kafka do not, and topics can still hold such letters from loops.
func (k *loopKit) rejectAsReleased(r *kgo.Record) {
	k.Helper()
	letter := k.letter(string(r.Value), "offset", fmt.Sprint(r.Offset))
	kept := slices.DeleteFunc(slices.Clone(r.Headers), func(h kgo.RecordHeader) bool { return h.Key == replaytag.Header })
	letter.Key, letter.Timestamp, letter.Headers = r.Key, r.Timestamp, append(kept, letter.Headers...)
	k.produce(letter)
}

// originOffset returns -1 for a record to which no origin applies.
func originOffset(r *kgo.Record) int64 {
	if origin, ok := replaytag.OriginOf(r); ok {
		return origin.Offset
	}
	return -1
}

func TestSecondReplayNamesTheFirstOriginalOnlyForACopy(t *testing.T) {
	t.Parallel()
	for name, reject := range map[string]func(*loopKit, *kgo.Record){
		"letter of a loop": func(k *loopKit, r *kgo.Record) {
			k.commitOffset("billing-"+k.input, r.Offset, "")
			k.runLoop(1)
		},
		"letter with the producer header": (*loopKit).rejectAsReleased,
	} {
		t.Run(name, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			k.produce(k.order(0, "ann", "bad order"))
			replayOf := func(r *kgo.Record) *kgo.Record {
				reject(k, r)
				_, notes := k.replay(exitOK)
				require.NotContains(t, notes, "Warning")
				return k.lastInput()
			}
			second := replayOf(replayOf(k.lastInput()))
			require.Zero(t, originOffset(second))

			requeued := k.requeue(second)
			require.EqualValues(t, -1, originOffset(requeued))
			require.Equal(t, requeued.Offset, originOffset(replayOf(requeued)))
		})
	}
}

func TestUnverifiableOriginIsReplacedWithAWarning(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.produceNumberedLetters(1)
	k.replay(exitOK)
	copied := k.lastInput()
	k.rejectAsReleased(copied)
	_, err := k.adm.DeleteRecords(k.Ctx(), kadm.Offsets{k.input: {0: {Topic: k.input, At: copied.Offset + 1}}})
	require.NoError(t, err)
	k.replayAfterDryRun(exitOK, "cannot read the records of some dead letters, such as 0:1")
	require.Equal(t, copied.Offset, originOffset(k.lastInput()))
}

// After the source topic was recreated, a copy of another record can have the offset that a letter names.
func TestOtherRecordAtTheSourceOffsetVerifiesNoOrigin(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.produce(k.letter("requeued"))
	k.replay(exitOK)
	requeued := k.requeue(k.lastInput())
	k.produce(k.letter("other"))
	k.replay(exitOK)

	requeued.Offset = k.lastInput().Offset
	k.rejectAsReleased(requeued)
	_, notes := k.replay(exitOK)
	require.Equal(t, requeued.Offset, originOffset(k.lastInput()))
	require.Contains(t, notes, "cannot read the records of some dead letters, such as 0:2")
}

func TestReassignKeepsTheOriginOfACopyButNotOfARequeuedRecord(t *testing.T) {
	t.Run("copy", func(t *testing.T) {
		k := newEmbeddedLoopKit(t)
		_, green := k.strand("a")
		k.requireAgain(1, green)
		require.Zero(t, originOffset(k.lastInput()))
		require.EqualValues(t, -1, originOffset(k.requeue(k.lastInput())))
	})
	t.Run("requeued", func(t *testing.T) {
		k := newEmbeddedLoopKit(t)
		blue, green := k.strand("a")
		k.commitOffset(blue, k.requeue(k.lastInput()).Offset, "")
		k.requireAgain(1, green)
		require.EqualValues(t, -1, originOffset(k.lastInput()))
	})
}
