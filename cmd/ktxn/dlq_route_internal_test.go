package main

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// replayReader returns a new group with offsets in some topics.
func (k *loopKit) replayReader(name string, topics ...string) string {
	k.Helper()
	name += "-" + topics[0]
	for _, topic := range topics {
		require.NoError(k, k.adm.CommitAllOffsets(k.Ctx(), name, kadm.Offsets{topic: {0: {Topic: topic, LeaderEpoch: -1}}}))
	}
	return name
}

// replayTopic creates a topic, and waits for its leaders.
func (k *loopKit) replayTopic(suffix string, partitions int32, policy string) string {
	k.Helper()
	name := k.letters + "-" + suffix
	_, err := k.adm.CreateTopic(k.Ctx(), partitions, 1, map[string]*string{"cleanup.policy": &policy}, name)
	require.NoError(k, err)
	require.Eventually(k, func() bool {
		ends, err := k.adm.ListEndOffsets(k.Ctx(), name)
		return err == nil && ends.Error() == nil && len(ends[name]) == int(partitions)
	}, time.Minute, 10*time.Millisecond)
	return name
}

func (k *loopKit) letterFor(group, value string, headers ...string) *kgo.Record {
	r := k.letter(value, headers...)
	r.Headers = append(r.Headers, kgo.RecordHeader{Key: replaytag.GroupHeader, Value: []byte(group)})
	return r
}

// produceLettersOf dead-letters records of the input.
func (k *loopKit) produceLettersOf(group string, records ...*kgo.Record) {
	k.Helper()
	var letters []*kgo.Record
	for _, r := range records {
		letter := k.letter("", "partition", fmt.Sprint(r.Partition), "offset", fmt.Sprint(r.Offset), "connector.name", group)
		letter.Key, letter.Value = r.Key, r.Value
		letters = append(letters, letter)
	}
	k.produce(letters...)
}

// replayedTags returns a topic's values, each with the group that it is for.
func (k *loopKit) replayedTags(topic string) (texts []string) {
	k.Helper()
	for _, r := range k.committed(topic) {
		words := []string{string(r.Value)}
		for _, h := range r.Headers {
			if h.Key == replaytag.Header {
				words = append(words, strings.TrimPrefix(string(h.Value), string(replaytag.For(r, "").Value)))
			}
		}
		texts = append(texts, strings.Join(words, " for "))
	}
	return texts
}

// replayAfterDryRun requires that a dry run predicts the replay, and that the notes contain a text.
func (k *loopKit) replayAfterDryRun(code int, want string, flags ...string) replayResult {
	k.Helper()
	dry := k.ktxn(code, append([]string{"dlq", "replay", k.letters, "-o", "json", "--dry-run"}, flags...)...)
	predicted := decodeLines[replayResult](k.T, dry.stdout)[0]
	predicted.DryRun = false
	result, notes := k.replay(code, flags...)
	require.Equal(k, predicted, result)
	require.Contains(k, dry.stderr, want)
	require.Contains(k, notes, want)
	return result
}

func TestReplayTagsOnlyGroupsThatReadTheDestination(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		billing, shipping := k.replayReader("billing", k.input), k.replayReader("shipping", k.input)
		failedAgain := k.letterFor("retired", "e")
		failedAgain.Headers = append(failedAgain.Headers, replaytag.For(k.order(0, "", "e"), "retired"))
		k.produce(k.letterFor(billing, "a"), k.letterFor(shipping, "b"), k.letter("c", "connector.name", billing),
			k.letter("d", "connector.name", "a-sink"), failedAgain, k.letterFor(billing, "f"))

		k.replayAfterDryRun(exitFailed, "are: "+billing+", "+shipping, "--group", "biling", "--skip-unroutable")
		k.replayAfterDryRun(exitFailed, "which would pass over it", "--group", billing)
		k.replayAfterDryRun(exitFailed, "do not show which group")
		k.replayAfterDryRun(exitOK, "also read by "+billing, "--group", shipping, "--limit", "1")
		k.replayAfterDryRun(exitFailed, `its group "retired" is not known to read`)
		k.replayAfterDryRun(exitOK, "read by "+billing+", "+shipping, "--all-groups", "--limit", "1")
		k.catchUp(billing)
		k.replay(exitOK, "--group", shipping, "--reassign")
		require.Equal(t, []string{"a for " + billing, "b for " + shipping, "c for " + billing, "d for " + shipping, "e", "f for " + shipping}, k.replayedTags(k.input))
	})
}

func TestReplayFindsGroupsOfEveryKind(t *testing.T) {
	t.Parallel()
	kafkatest.Needs(t, kafkatest.ShareGroups)
	k := newKafkaLoopKit(t, kafkatest.Latest())
	classic, modern, share := "a-"+k.input, "b-"+k.input, "c-"+k.input
	k.Kgo(kgo.ConsumeTopics(k.input), kgo.ConsumerGroup(classic), kgo.DisableAutoCommit())
	k.Kgo(kgo.ConsumeTopics(k.input), kgo.ConsumerGroup(modern), kgo.DisableAutoCommit(), kgo.ServerSideBalancer())
	member := k.Kgo(kgo.ConsumeTopics(k.input), kgo.ShareGroup(share), kgo.FetchMaxWait(100*time.Millisecond))
	require.Eventually(t, func() bool {
		described, err := k.adm.DescribeShareGroups(k.Ctx(), share)
		return err == nil && len(described.AssignedPartitions()) > 0 && len(dlq.FindGroups(k.Ctx(), k.cl).ReadersOf(k.input).Except("")) == 3
	}, 2*time.Minute, 200*time.Millisecond)
	member.Close() // its offsets remain

	k.produce(k.letterFor(classic, "a"), k.letterFor(modern, "b"), k.letterFor(share, "c"), k.letter("of a sink", "connector.name", classic))
	k.replayAfterDryRun(exitFailed, "do not show which group")
	require.Equal(t, []string{"a for " + classic, "b for " + modern, "c for " + share}, k.replayedTags(k.input))
}

func TestReplayStopsIfItCannotListGroups(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.produce(k.letterFor(k.replayReader("billing", k.input), "a"))
	failing := k.embedded.Inject(txntest.Fault{Key: int16(kmsg.ListGroups), Node: txntest.AnyNode, Times: -1, Action: txntest.Answer, Code: kerr.UnknownServerError.Code})
	require.Zero(t, k.replayAfterDryRun(exitFailed, "cannot tell which groups read").Replayed)
	require.NotContains(t, k.ktxn(exitFailed, "dlq", "replay", k.letters).stderr, "--all-groups", "other groups would process the record twice")
	k.ktxn(exitFailed, "dlq", "list", k.letters, "--stranded")
	require.Positive(t, failing.Hits())
	k.replayAfterDryRun(exitOK, "cannot see all groups", "--all-groups")
}

func TestReplayRetriesACoordinatorLookup(t *testing.T) {
	for skip, name := range []string{"its own group", "a reader"} {
		t.Run(name, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			k.produce(k.letterFor(k.replayReader("billing", k.input), "a"))
			cut := k.embedded.Inject(txntest.Fault{Key: int16(kmsg.FindCoordinator), Node: txntest.AnyNode, Skip: skip, Action: txntest.CutBefore})
			result, _ := k.replay(exitOK, "--dry-run")
			require.EqualValues(t, 1, result.Replayed)
			require.Equal(t, 1, cut.Hits())
		})
	}
}

func TestReplayToAnotherTopic(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		retry := k.replayTopic("retry", 1, "delete")
		billing, fixer := k.replayReader("billing", k.input), k.replayReader("fixer", retry)
		k.replayReader("audit", retry)
		k.produce(k.letter("a", "topic", "deleted", "partition", "9"), k.letterFor(billing, "b"), k.letterFor(fixer, "c"))
		k.replayAfterDryRun(exitFailed, "is compacted and is not the source", "--to", k.replayTopic("table", 1, "compact"), "--allow-compacted")
		k.replayAfterDryRun(exitFailed, "has no partition 9", "--to", retry, "--keep-partitions", "--skip-unroutable")
		k.replayAfterDryRun(exitFailed, "is not known to read", "--to", retry, "--group", billing)
		require.Contains(t, k.ktxn(exitOK, "dlq", "replay", k.letters, "--to", retry, "--yes").stdout, "  1 to "+retry+", from deleted\n")
		require.Equal(t, []string{"a", "b", "c for " + fixer}, k.replayedTags(retry))
		require.Empty(t, k.replayedValues())
	})
}

func TestReplayToAnotherTopicSparesTheSourcesOtherGroups(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		retry := k.replayTopic("retry", 1, "delete")
		billing, shipping, audit := k.replayReader("billing", k.input, retry), k.replayReader("shipping", k.input, retry), k.replayReader("audit", k.input)
		k.produce(k.letter("a", "connector.name", billing), k.letter("b"), k.letter("c", "connector.name", audit))
		k.replayAfterDryRun(exitFailed, "do not show which group", "--to", retry)
		k.replayAfterDryRun(exitFailed, "which is read by "+billing+", "+shipping, "--to", retry, "--skip", "0:1")
		require.Equal(t, []string{"a for " + billing}, k.replayedTags(retry))
	})
}

func TestReplayWarnsOfAGroupThatMayHaveBeenRenamed(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	dryRun := func() string { return k.ktxn(exitOK, "dlq", "replay", k.letters, "--dry-run").stderr }
	billing := k.replayReader("billing", k.input)
	k.produce(k.letterFor(billing, "a"), k.order(0, "", "fine"))
	require.NotContains(t, dryRun(), "Warning")
	k.replayReader("billing-v2", k.input)
	require.Contains(t, dryRun(), "Warning: group "+billing+" has no members")
	loop, _ := k.startLoop(txnloop.ConsumerGroup(billing, []string{k.input}))
	k.awaitLoop(loop, 1)
	require.NotContains(t, dryRun(), "Warning")
}

func TestReplayIntoACompactedTopicKeepsNewerValues(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		k.input = k.replayTopic("table", 2, "compact,delete")
		billing := k.replayReader("billing", k.input)
		var failed []*kgo.Record
		for _, key := range []string{"expired", "corrected", "deleted", "moved", "aborted", "twice"} {
			failed = append(failed, k.order(0, key, key))
		}
		failed = append(failed, k.order(0, "twice", "twice again"), &kgo.Record{Topic: k.input, Key: []byte("tombstone")})
		k.produce(failed...)
		recreated := k.order(0, "recreated", "new")
		k.produce(k.order(0, "corrected", "new"), &kgo.Record{Topic: k.input, Key: []byte("deleted")}, k.order(1, "moved", "new"), recreated)
		k.begin(kafkatest.UniqueID(t), k.order(0, "aborted", "never"))(kgo.TryAbort)
		_, err := k.adm.DeleteRecords(k.Ctx(), kadm.Offsets{k.input: {0: {Topic: k.input, At: 1}}})
		require.NoError(t, err)
		recreated.Value = []byte("old")
		k.produceLettersOf(billing, failed...)
		k.produceLettersOf("shipping", failed[4], recreated)
		before := len(k.committed(k.input)) - 1 // in partition 0

		k.replayAfterDryRun(exitFailed, "add --allow-compacted", "--all-groups", "--skip-unroutable")
		k.replayAfterDryRun(exitFailed, "without --group", "--allow-compacted", "--group", billing)
		result := k.replayAfterDryRun(exitFailed, "would overwrite a different value", "--allow-compacted")
		require.Equal(t, [2]uint64{3, 6}, [2]uint64{result.Replayed, result.Skipped})
		require.Equal(t, []string{"aborted", "twice again", "", "new"}, k.replayedTags(k.input)[before:])
		require.Nil(t, k.committed(k.input)[before+2].Value)
	})
}

func TestReplayIntoACompactedTopicStopsForALiveWriter(t *testing.T) {
	t.Parallel()
	k := newKafkaLoopKit(t, kafkatest.Latest())
	k.input = k.replayTopic("table", 1, "compact")
	old := k.order(0, "ann", "old")
	k.produce(old)
	k.produceLettersOf("billing", old)
	end := k.begin(kafkatest.UniqueID(t), k.order(0, "ann", "new"))
	_, notes := k.replay(exitFailed, "--allow-compacted")
	require.Regexp(t, `live writer.*\n.*an open transaction may hide newer records.*\n +ktxn .*hanging `, notes)
	end(kgo.TryCommit)
	k.replayAfterDryRun(exitOK, "its key has a newer record", "--allow-compacted")
	require.Equal(t, []string{"old", "new"}, k.replayedValues())
}

// docs/reference/command-dlq.md advises stopping the topic's writers first.
// TestReplayIntoACompactedTopicKeepsNewerValues has the writers stopped.
func TestReplayIntoACompactedTopicOverwritesWhatIsWrittenAfterItsCheck(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.input = k.replayTopic("table", 1, "compact")
	old := k.order(0, "ann", "old")
	k.produce(old)
	k.produceLettersOf("billing", old)
	trap := &replayTrap{opts: replayOptions{allowCompacted: true}}
	writer := &beforeFirstProduce{do: func() { k.produce(k.order(0, "ann", "new")) }}
	require.NoError(t, replayWith(k.Ctx(), k.letters, trap, append(slices.Clip(k.opts), kgo.Dialer(writer.dial))...))
	require.Equal(t, []string{"old", "new", "old"}, k.replayedValues())
}

// beforeFirstProduce is a dialer that calls do before any of its connections sends a Produce request.
type beforeFirstProduce struct {
	do   func()
	once sync.Once
}

func (b *beforeFirstProduce) dial(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	return produceWatcher{conn, b}, err
}

type produceWatcher struct {
	net.Conn
	owner *beforeFirstProduce
}

// Write gets one whole request, whose API key follows its size.
func (w produceWatcher) Write(request []byte) (int, error) {
	if kmsg.Key(binary.BigEndian.Uint16(request[4:])) == kmsg.Produce {
		w.owner.once.Do(w.owner.do)
	}
	return w.Conn.Write(request)
}

func TestReplayOffersToPartitionByKeyAfterTheSourceHasGrown(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		k.input = k.replayTopic("grown", 4, "delete")
		var failed, newer []*kgo.Record
		for i := range 30 {
			failed = append(failed, k.order(0, fmt.Sprint("old", i), "")) // while it had one partition
			newer = append(newer, k.order(0, fmt.Sprint("new", i), ""))
		}
		k.produceLettersOf("billing", failed...)
		require.Contains(t, k.ktxn(exitOK, "dlq", "replay", k.letters, "--dry-run").stderr, "--partition-by-key")
		require.NoError(t, k.Kgo(kgo.RecordPartitioner(kgo.StickyKeyPartitioner(nil))).ProduceSync(k.Ctx(), newer...).FirstErr())
		require.Zero(t, k.replayAfterDryRun(exitFailed, "has gained partitions").Replayed)
		k.ktxn(exitOK, "dlq", "replay", k.letters, "--dry-run", "--keep-partitions")
		k.replay(exitOK, "--partition-by-key")
		records := k.committed(k.input)
		require.Len(t, records, 60)
		for _, r := range records {
			require.Equal(t, dlq.PartitionOf(r.Key, 4), r.Partition)
		}
	})
}

func TestReplayDoesNotMistakeAChosenPartitionForGrowth(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		var hashed, pinned []*kgo.Record
		for i := range 60 {
			r := k.order(0, fmt.Sprint("hashed", i), "")
			r.Partition, r.Timestamp = dlq.PartitionOf(r.Key, 2), time.Now().Add(-time.Minute)
			hashed, pinned = append(hashed, r), append(pinned, k.order(0, fmt.Sprint("pinned", i), ""))
		}
		k.produce(hashed...)
		k.produceLettersOf("billing", pinned...)
		require.Equal(t, uint64(60), k.replayAfterDryRun(exitOK, "--partition-by-key").Replayed)
	})
}

func TestReplayIntoACompactedTopicRepeatsAKeyThatItHasMoved(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.input = k.replayTopic("table", 2, "compact")
	home := dlq.PartitionOf([]byte("ann"), 2)
	original, moved := k.order(1-home, "ann", "v"), k.order(home, "ann", "v")
	k.produce(original)
	moved.Timestamp = original.Timestamp // as with --keep-timestamps
	k.produce(moved)
	k.produceLettersOf("billing", original, moved)
	require.Equal(t, uint64(1), k.replayAfterDryRun(exitOK, "0:0: its key has a newer record", "--allow-compacted", "--partition-by-key").Replayed)
}

func TestDLQDoesNotCountOrdinaryRecords(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		k.produce(&kgo.Record{Topic: k.letters, Value: []byte("an order")}, k.letter("copied back with its headers", "topic", k.letters))
		rows, notes := k.causes()
		require.Empty(t, rows)
		require.Contains(t, notes, "Dead letters: 0 listed, 0 pending.\nNot listed: 2 records")
		require.Contains(t, k.ktxn(exitFailed, "dlq", "replay", k.letters, "--skip-unroutable").stderr, "errors.deadletterqueue.context.headers.enable")
		require.NotContains(t, k.topicNames(), replayName(k.letters))

		k.produce(k.letter("a"))
		require.Equal(t, "Replayed 1 and skipped 0 dead letters.\n  1 to "+k.input+"\nNot counted: 2 records other than dead letters.\n",
			k.ktxn(exitOK, "dlq", "replay", k.letters, "--skip-unroutable", "--yes").stdout)
	})
}
