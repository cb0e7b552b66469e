package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/txntest"
)

// firstOriginal is the offset that the records of produceCopies name as their origin.
const firstOriginal = 1_000_000

// produceCopies writes n records with the headers of a replay, to the topics and their partitions in turn. Every third
// names another producer, as a requeued record does. It returns the records in that order.
func (k *loopKit) produceCopies(n, size, partitions int, topics ...string) (records []*kgo.Record) {
	k.Helper()
	producerID, _, err := k.cl.ProducerID(k.Ctx())
	require.NoError(k, err)
	for i := range n {
		r := &kgo.Record{Topic: topics[i%len(topics)], Partition: int32(i % partitions), Value: fmt.Append(nil, i, strings.Repeat(".", size))}
		named := producerID
		if i%3 == 2 {
			named++
		}
		origin := replaytag.Origin{Topic: r.Topic, Offset: firstOriginal}
		r.Headers = []kgo.RecordHeader{origin.HeaderFor(r), replaytag.ProducerHeaderFor(r, named)}
		records = append(records, r)
	}
	k.produce(records...)
	return records
}

// rejectKeepingHeaders writes the dead letters of records as Connect does.
func (k *loopKit) rejectKeepingHeaders(records ...*kgo.Record) {
	k.Helper()
	var letters []*kgo.Record
	for _, r := range records {
		letter := k.letter(string(r.Value), "topic", r.Topic, "partition", fmt.Sprint(r.Partition), "offset", fmt.Sprint(r.Offset))
		letter.Headers = slices.Concat(r.Headers, letter.Headers)
		letters = append(letters, letter)
	}
	k.produce(letters...)
}

// replayCountingFetches replays to a new topic. It returns the origin offset of each new copy, and the number of fetches.
func (k *loopKit) replayCountingFetches(flags ...string) (origins []int64, fetches int) {
	k.Helper()
	k.createTopic("again", nil)
	before := k.embedded.Requests(int16(kmsg.Fetch))
	k.ktxn(exitOK, append([]string{"dlq", "replay", k.letters, "--to", "again", "--yes"}, flags...)...)
	fetches = k.embedded.Requests(int16(kmsg.Fetch)) - before
	k.awaitMarkers("again")
	for _, r := range k.committed("again") {
		origins = append(origins, originOffset(r))
	}
	return origins, fetches
}

// verifiedOrigins returns the origin offset that the next copy of each record must have.
func verifiedOrigins(records []*kgo.Record) (origins []int64) {
	for _, r := range records {
		origins = append(origins, max(originOffset(r), r.Offset))
	}
	return origins
}

func TestSecondReplayReadsEachSourcePartitionOnce(t *testing.T) {
	t.Parallel()
	const large = 600_000 // a fetch returns only one such record
	for name, tt := range map[string]struct {
		failed        func(*loopKit) []*kgo.Record
		letterFetches int // for one pass over the letters
		sourceFetches int
	}{
		"many partitions": {func(k *loopKit) []*kgo.Record { return k.produceCopies(400, 10, 40, "wide") }, 1, 40},
		"two topics":      {func(k *loopKit) []*kgo.Record { return k.produceCopies(100, 10, 1, "wide", k.input) }, 1, 2},
		"descending": {func(k *loopKit) []*kgo.Record {
			records := k.produceCopies(100, 10, 1, k.input)
			slices.Reverse(records)
			return records
		}, 1, 1},
		"large": {func(k *loopKit) []*kgo.Record { return k.produceCopies(4, large, 2, k.input) }, 4, 4},
		"far apart": {func(k *loopKit) []*kgo.Record {
			early := k.produceCopies(3, 10, 1, k.input)
			k.produceCopies(8, large, 1, k.input)
			return append(k.produceCopies(3, 10, 1, k.input), early...)
		}, 1, 2},
	} {
		t.Run(name, func(t *testing.T) {
			k := newEmbeddedLoopKit(t, txntest.SeedTopics(40, "wide"))
			failed := tt.failed(k)
			k.rejectKeepingHeaders(failed...)
			origins, fetches := k.replayCountingFetches()
			require.Equal(t, verifiedOrigins(failed), origins)
			require.Equal(t, 1+2*tt.letterFetches+tt.sourceFetches, fetches, "a check of the topic, two passes over the letters, and the sources")
		})
	}
}

func TestFirstReplayDoesNotLookAhead(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.produceNumberedLetters(10)
	_, fetches := k.replayCountingFetches()
	require.Equal(t, 2, fetches, "a check of the topic, and one pass over the letters")
}

// A skipped letter counts toward the lookahead, but not toward the limit.
func TestLettersBeyondTheLookaheadAreVerifiedToo(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	failed := k.produceCopies(10, 10, 1, k.input)
	k.rejectKeepingHeaders(failed...)
	origins, fetches := k.replayCountingFetches("--limit", "3", "--skip", "0:1")
	require.Equal(t, []int64{firstOriginal, 2, firstOriginal}, origins)
	require.Equal(t, 2+2*2, fetches, "each of two lookaheads reads the letters and the source")
}

func TestUnreadableSourcesDoNotAffectOtherLetters(t *testing.T) {
	k := newEmbeddedLoopKit(t, txntest.SeedTopics(1, "deleted"))
	failed := slices.Concat(k.produceCopies(2, 10, 1, "deleted"), k.produceCopies(7, 10, 1, k.input))
	_, err := k.adm.DeleteTopic(k.Ctx(), "deleted")
	require.NoError(t, err)
	_, err = k.adm.DeleteRecords(k.Ctx(), kadm.Offsets{k.input: {0: {Topic: k.input, At: 1}}})
	require.NoError(t, err)
	failed[4].Partition = -1 // skipped, but the lookahead sees it
	failed[5].Partition = 9
	failed[6].Offset = 99
	failed[7].Offset = -1
	k.rejectKeepingHeaders(failed...)
	origins, _ := k.replayCountingFetches("--skip-unroutable")
	require.Equal(t, []int64{0, 1, 0, firstOriginal, 3, 99, -1, firstOriginal}, origins)
}
