package main

import (
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/txnloop"
)

func TestReplayRestoresALoopsRecords(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		traced := k.order(1, "ann", "bad first")
		traced.Headers = []kgo.RecordHeader{{Key: "traceparent", Value: []byte("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01")}, {Key: "tag"}, {Key: "tag", Value: []byte("b")}}
		traced.Timestamp = time.Now().Add(-5 * 24 * time.Hour) // so old that its dead letter gets another
		k.produce(k.order(0, "bob", "bad other"), traced, k.order(1, "ann", "good"), k.order(1, "ann", "bad second"))
		k.replayReader("shipping", k.input)
		k.runLoop(4)
		_, err := readback.GroupOffset(k.Ctx(), k.cl, "billing-"+k.input, k.input) // waits for the group's marker
		require.NoError(t, err)

		out := k.ktxn(exitOK, "dlq", "replay", k.letters, "--dry-run").stdout
		require.Equal(t, "Would replay 3 and skip 0 dead letters.\n  3 to "+k.input+"\n", out)
		require.Len(t, k.committed(k.input), 4)
		require.NotContains(t, k.topicNames(), replayName(k.letters))

		result, _ := k.replay(exitOK)
		require.Equal(t, replayResult{Topic: k.letters, Replayed: 3, BySource: map[string]int64{k.input: 3}}, result)
		records := k.committed(k.input)
		require.Equal(t, []string{"bad other", "bad other", "bad first", "good", "bad second", "bad first", "bad second"}, testkit.Values(records))
		again := records[5]
		tag := fmt.Sprintf("%s=%s", replaytag.Header, replaytag.For(again, "billing-"+k.input).Value)
		first := replaytag.Origin{Topic: k.input, Partition: 1, Offset: traced.Offset, UnixMilli: traced.Timestamp.UnixMilli()}
		origin := fmt.Sprintf("%s=%s", replaytag.OriginHeader, first.HeaderFor(again).Value)
		producerOf := func(r *kgo.Record) string { return fmt.Sprintf("%s=1:%d:0", replaytag.ProducerHeader, r.ProducerID) }
		require.Equal(t, "ann", string(again.Key))
		require.Equal(t, append(headerTexts(traced), fmt.Sprint("__ktxn.errors.timestamp=", traced.Timestamp.UnixMilli()), origin, tag, producerOf(again)), headerTexts(again))
		require.NotEqual(t, traced.Timestamp.UnixMilli(), again.Timestamp.UnixMilli())

		result, _ = k.replay(exitOK)
		require.Zero(t, result.Replayed)

		// They fail again, and still have their first timestamp.
		k.runLoop(3)
		result, _ = k.replay(exitOK, "--keep-timestamps")
		require.Equal(t, uint64(3), result.Replayed)
		records = k.committed(k.input)
		require.Len(t, records, 10)
		require.Equal(t, append(headerTexts(traced), origin, tag, producerOf(records[8])), headerTexts(records[8]))
		require.Equal(t, traced.Timestamp.UnixMilli(), records[8].Timestamp.UnixMilli())
	})
}

func TestReplayRemovesTheKeyThatACompactedTopicNeeded(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.letters = "compacted"
	k.createTopic(k.letters, map[string]*string{"cleanup.policy": new("compact")})
	k.produce(&kgo.Record{Topic: k.input, Value: []byte("bad luck")})
	k.runLoop(1)
	require.Equal(t, "orders/0/0", string(k.committed(k.letters)[0].Key))
	k.replay(exitOK)
	require.Nil(t, k.committed(k.input)[1].Key)
}

func TestReplayStopsAtUnroutableLetters(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.produce(
		k.letter("a"), &kgo.Record{Topic: k.letters, Value: []byte("no headers")},
		k.letter("b"), k.letter("gone", "topic", "deleted"),
		k.letter("shrunk", "partition", "2"), k.letter("invalid", "topic", "a\x1bb"), k.letter("negative", "partition", "-1"),
		k.letter("forged", "topic", replayName(k.letters)), k.letter("c"))

	result, notes := k.replay(exitFailed)
	require.Equal(t, uint64(1), result.Replayed)
	require.Regexp(t, `record 0:1 of topic "bad-orders": its headers .* are missing or invalid; .*--skip 0:1, or --skip-unroutable`, notes)

	result, notes = k.replay(exitFailed, "--skip", "0:1")
	require.Equal(t, [2]uint64{1, 1}, [2]uint64{result.Replayed, result.Skipped})
	require.Contains(t, notes, "Skipping record 0:1: it is listed in --skip.")
	require.Contains(t, notes, `dead letter 0:3 of topic "bad-orders": its source topic "deleted" does not exist`)

	_, notes = k.replay(exitOK, "--skip-unroutable", "--dry-run")
	require.Equal(t, 5, strings.Count(notes, "Would skip dead letter"))
	require.Equal(t, []string{"a", "b"}, k.replayedValues())

	result, notes = k.replay(exitOK, "--skip", "0:1", "--skip-unroutable")
	require.Equal(t, uint64(5), result.Skipped)
	require.Contains(t, notes, `Skipping dead letter 0:4: its source topic "orders" has no partition 2.`)
	require.Equal(t, []string{"a", "b", "c"}, k.replayedValues())
}

func TestReplayNamesTheRecordThatABrokerRejects(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		k.input += "-small"
		k.createTopic(k.input, map[string]*string{"max.message.bytes": new("2000")})
		// Any two of these exceed the limit together, but only one does alone.
		var values []string
		for _, texts := range []int{50, 50, 50, 200, 50} {
			var value strings.Builder
			for range texts {
				value.WriteString(rand.Text())
			}
			values = append(values, value.String())
			k.produce(k.letter(value.String()))
		}
		require.Eventually(t, func() bool { return slices.Contains(k.topicNames(), k.input) }, time.Minute, 10*time.Millisecond)

		result, notes := k.replay(exitFailed, "--skip-unroutable")
		require.Equal(t, uint64(3), result.Replayed)
		require.Regexp(t, `dead letter 0:3 .* too large .*max.message.bytes.* --skip 0:3\n`, notes)
		k.replay(exitOK, "--skip", "0:3")
		require.Equal(t, slices.Delete(values, 3, 4), k.replayedValues())
	})
}

func TestReplayLimitLeavesTheRestPending(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	values := k.produceNumberedLetters(5)
	_, notes := k.replay(exitOK, "--limit", "2")
	require.Contains(t, notes, "more dead letters are pending")
	require.Equal(t, values[:2], k.replayedValues())
	_, notes = k.replay(exitOK, "--limit", "3")
	require.NotContains(t, notes, "Stopped at --limit")
	require.Equal(t, values, k.replayedValues())
}

func TestReplayPositionOutlivesTheGroupsOffsets(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		const format = `{"version":1,"topic_id":"[\w-]{22}","offset":2}`
		name := "ktxn-replay-" + k.letters
		values := k.produceNumberedLetters(3)
		k.replay(exitOK, "--limit", "2")
		stored := k.committed(name)
		require.Len(t, stored, 1)
		require.Equal(t, "0", string(stored[0].Key))
		require.Regexp(t, format, string(stored[0].Value))
		offset, err := readback.GroupOffset(k.Ctx(), k.cl, name, k.letters)
		require.NoError(t, err)
		require.Equal(t, int64(2), offset)

		_, err = k.adm.DeleteGroup(k.Ctx(), name) // as after offsets.retention.minutes
		require.NoError(t, err)
		k.replay(exitOK)
		require.Equal(t, values, k.replayedValues())
	})
}

func TestReplayPositionOutlivesItsTopic(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	values := k.produceNumberedLetters(3)
	k.replay(exitOK, "--limit", "2")
	_, err := readback.GroupOffset(k.Ctx(), k.cl, replayName(k.letters), k.letters) // waits for the group's marker
	require.NoError(t, err)
	_, err = k.adm.DeleteTopic(k.Ctx(), replayName(k.letters))
	require.NoError(t, err)
	k.replay(exitOK)
	require.Equal(t, values, k.replayedValues())
}

func TestReplayStartsOverInARecreatedTopic(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.produce(k.letter("old"))
	k.replay(exitOK)
	_, err := k.adm.DeleteTopic(k.Ctx(), k.letters)
	require.NoError(t, err)
	k.createTopic(k.letters, nil)
	k.connected().produce(k.letter("new"), k.letter("newer"))
	k.replay(exitOK)
	require.Equal(t, []string{"old", "new", "newer"}, k.replayedValues())
}

func TestReplayReportsLettersThatRetentionHasDeleted(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.produceNumberedLetters(5)
	k.replay(exitOK, "--limit", "1")
	_, err := k.adm.DeleteRecords(k.Ctx(), kadm.Offsets{k.letters: {0: {Topic: k.letters, At: 3}}})
	require.NoError(t, err)
	_, notes := k.replay(exitOK)
	require.Contains(t, notes, "Partition 0: offsets 1 to 2 were deleted before they were replayed.\n")
	require.Equal(t, []string{"0", "3", "4"}, k.replayedValues())
}

func TestReplayRejectsAPositionThatItCannotTrust(t *testing.T) {
	t.Parallel()
	compact := map[string]*string{"cleanup.policy": new("compact")}
	for want, spoil := range map[string]func(k *loopKit, name string){
		"set cleanup.policy": func(k *loopKit, name string) {
			k.createTopic(name, map[string]*string{"cleanup.policy": new("delete")})
		},
		"newer release": func(k *loopKit, name string) {
			k.createTopic(name, compact)
			k.produce(&kgo.Record{Topic: name, Key: []byte("0"), Value: []byte(`{"version":2}`)})
		},
		"has an open transaction": func(k *loopKit, name string) {
			k.createTopic(name, compact)
			k.begin("other", &kgo.Record{Topic: name, Key: []byte("0")})
		},
		"before the replay position 9": func(k *loopKit, name string) {
			require.NoError(k, k.adm.CommitAllOffsets(k.Ctx(), name, kadm.Offsets{k.letters: {0: {Topic: k.letters, At: 9, LeaderEpoch: -1}}}))
		},
	} {
		t.Run(want, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			k.produce(k.letter("v"))
			spoil(k, replayName(k.letters))
			require.Contains(t, k.ktxn(exitFailed, "dlq", "replay", k.letters).stderr, want)
			require.Empty(t, k.replayedValues())
		})
	}
}

func TestReplayLeavesRecordsThatFailAgainForTheNextRun(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	loop, stopAfter := k.startLoop(txnloop.ConsumerGroup("billing", []string{k.input}))
	// It comes from partition 0, and the loop puts its key's dead letters in partition 1.
	letter := k.letter("bad again")
	letter.Key = []byte("a")
	for kgo.StickyKeyPartitioner(nil).ForTopic(k.letters).Partition(letter, 2) != 1 {
		letter.Key = append(letter.Key, 'a')
	}
	other := k.letter("good")
	other.Partition = 1
	k.produce(letter, other)

	run := k.pausedReplay(afterCommit, 1)
	k.awaitLoop(loop, 1)
	require.Len(t, k.committed(k.letters), 3)
	require.NoError(t, run())
	stopAfter(2)
	require.Equal(t, []string{"bad again", "good"}, k.replayedValues())
	_, notes := k.causes()
	require.Equal(t, "Dead letters: 3 listed, 1 pending, 2 either skipped or replayed.\n", notes)
}

func TestReplayNameIsAValidTopicName(t *testing.T) {
	long := strings.Repeat("x", 248)
	require.Equal(t, "ktxn-replay-"+long[:237], replayName(long[:237]))
	require.Equal(t, "ktxn-replay-"+long[:220]+"-94334118f4e2c67b", replayName(long+"a"))
	require.NotEqual(t, replayName(long+"a"), replayName(long+"b"))
	require.True(t, request.IsValidTopic(replayName(long)))
}
