package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
)

// letterOfRecord returns a group's dead letter for one and the same record, unless headers change its source.
func (k *loopKit) letterOfRecord(group string, headers ...string) *kgo.Record {
	r := k.letterFor(group, "", headers...)
	r.Timestamp = time.UnixMilli(1767225600000)
	return r
}

func TestReplaySkipsASecondLetterOfTheSameRecord(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	billing := k.replayReader("billing", k.input)
	k.produce(k.letterOfRecord(billing), k.letterOfRecord(billing), k.letterOfRecord(billing))
	result := k.replayAfterDryRun(exitOK, "dead letter 0:2: it has the same record as dead letter 0:1", "--skip", "0:0")
	require.Equal(t, replayResult{Topic: k.letters, Replayed: 1, Skipped: 2, BySource: map[string]int64{k.input: 1}}, result)
	require.Len(t, k.committed(k.input), 1)
}

func TestReplaySendsEveryLetterThatMayBeOfAnotherRecordOrGroup(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	billing, shipping := k.replayReader("billing", k.input), k.replayReader("shipping", k.input)
	changed := func(change func(*kgo.Record)) *kgo.Record {
		r := k.letterOfRecord(billing)
		change(r)
		return r
	}
	letters := []*kgo.Record{
		k.letterOfRecord(billing), k.letterOfRecord(shipping),
		k.letterOfRecord(billing, "offset", "8"), k.letterOfRecord(billing, "partition", "1"),
		k.letterOfRecord(billing, "offset", "unknown"), k.letterOfRecord(billing, "offset", "unknown"),
		k.letterOfRecord(""), k.letterOfRecord(""),
		changed(func(r *kgo.Record) { r.Timestamp = r.Timestamp.Add(time.Millisecond) }),
		changed(func(r *kgo.Record) { r.Key = []byte("ann") }),
		changed(func(r *kgo.Record) { r.Value = []byte("other") }),
		changed(func(r *kgo.Record) { r.Value = nil }),
	}
	k.produce(letters...)
	result, _ := k.replay(exitOK, "--all-groups", "--keep-partitions")
	require.EqualValues(t, len(letters), result.Replayed)
}

func TestSkippedRepeatsLeaveEachKeyAtItsLatestValue(t *testing.T) {
	for name, c := range map[string]struct {
		letters, want []string // each is a key and a source offset
	}{
		"both twice":             {letters: []string{"a1", "a2", "a1", "a2"}, want: []string{"a1", "a2"}},
		"an older value between": {letters: []string{"a2", "a1", "a2", "a2"}, want: []string{"a2", "a1", "a2"}},
		"another key between":    {letters: []string{"a2", "b1", "a2"}, want: []string{"a2", "b1"}},
	} {
		t.Run(name, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			billing := k.replayReader("billing", k.input)
			for _, value := range c.letters {
				letter := k.letterOfRecord(billing, "offset", value[1:])
				letter.Key = []byte(value[:1])
				letter.Value = []byte(value)
				k.produce(letter)
			}
			k.replay(exitOK, "--keep-partitions")
			require.Equal(t, c.want, testkit.Values(k.committed(k.input)))
		})
	}
}

func TestReassignSkipsAPendingLetterOfARecordThatItSendsAgain(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue, green := k.replayReader("blue", k.input), k.replayReader("green", k.input)
	k.produce(k.letterOfRecord(blue))
	k.replay(exitOK)
	k.produce(k.letterOfRecord(blue))
	result := k.replayAfterDryRun(exitOK, "the same record as dead letter 0:0", "--group", green, "--reassign", "--from", blue)
	require.Equal(t, replayResult{Topic: k.letters, Replayed: 1, Again: 1, Skipped: 1, BySource: map[string]int64{k.input: 1}}, result)
}

func TestReplaySaysWhenRecordsGetNoTag(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	billing := k.replayReader("billing", k.input)
	k.produce(k.letterFor(billing, "a"), k.letterFor(billing, "b"))
	k.replayAfterDryRun(exitOK, "gets both the originals and the copies. --group NAME", "--limit", "1")
	_, notes := k.replay(exitOK, "--group", billing)
	require.NotContains(t, notes, "no tag")
}
