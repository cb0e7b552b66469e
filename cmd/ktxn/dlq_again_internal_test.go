package main

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

// strand replays letters with the values for a stopped group, and returns it and another reader.
func (k *loopKit) strand(values ...string) (blue, green string) {
	k.Helper()
	blue, green = k.replayReader("blue", k.input), k.replayReader("green", k.input)
	for offset, value := range values {
		k.produce(k.letterFor(blue, value, "offset", strconv.Itoa(offset)))
	}
	k.replay(exitOK)
	k.stranded = blue
	return blue, green
}

// reassign returns how many letters a replay with --reassign has sent again, and its notes. Unless flags have
// a --from, it takes them from the group whose letters were stranded last.
func (k *loopKit) reassign(group string, flags ...string) (int, string) {
	k.Helper()
	if k.stranded != "" {
		flags = append([]string{"--from", k.stranded}, flags...)
	}
	result, notes := k.replay(exitOK, append([]string{"--group", group, "--reassign"}, flags...)...)
	k.awaitMarkers(k.input)
	return int(result.Again), notes
}

func (k *loopKit) requireAgain(want int, group string, flags ...string) (notes string) {
	k.Helper()
	again, notes := k.reassign(group, flags...)
	require.Equal(k, want, again)
	return notes
}

// commitOffset sets a group's offset in partition 0 of the input.
func (k *loopKit) commitOffset(group string, at int64, metadata string) {
	k.Helper()
	require.NoError(k, k.adm.CommitAllOffsets(k.Ctx(), group, kadm.Offsets{k.input: {0: {Topic: k.input, At: at, LeaderEpoch: -1, Metadata: metadata}}}))
}

// catchUp moves a group past all records in partition 0 of the input.
func (k *loopKit) catchUp(group string) {
	k.Helper()
	records := k.committed(k.input)
	k.commitOffset(group, records[len(records)-1].Offset+1, "")
}

func (k *loopKit) strandedPlaces() (places []string) {
	k.Helper()
	for _, row := range decodeLines[letterRow](k.T, k.ktxn(exitOK, "dlq", "list", k.letters, "--stranded", "--records", "-o", "json").stdout) {
		places = append(places, row.Place.String())
	}
	return places
}

func TestReassignSendsWhatAStoppedGroupHasNotConsumedOnce(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		blue, green := k.strand("a", "b", "b", "c")
		k.commitOffset(blue, 1, "")
		k.produce(k.letterFor(blue, "pending"))
		require.Equal(t, []string{"0:1", "0:2", "0:3"}, k.strandedPlaces())
		require.Contains(t, k.ktxn(exitOK, "dlq", "list", k.letters, "--stranded").stderr, "--group NAME --reassign --from="+blue+"\nDead letters: 3 stranded.\n")

		result := k.replayAfterDryRun(exitOK, "If "+blue+" ever runs again", "--group", green, "--reassign", "--from", blue, "--limit", "1")
		require.Equal(t, replayResult{Topic: k.letters, Replayed: 1, Again: 1, BySource: map[string]int64{k.input: 1}}, result)
		k.requireAgain(1, green, "--skip", "0:3")
		k.requireAgain(1, green)
		k.requireAgain(0, green)
		require.Equal(t, []string{"b for " + green, "b for " + green, "pending for " + green, "c for " + green}, k.replayedTags(k.input)[4:])

		k.catchUp(green)
		require.Empty(t, k.strandedPlaces())
	})
}

func TestReassignKeepsTheRecordAndNamesItsEarlierCopy(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue, green := k.replayReader("blue", k.input), k.replayReader("green", k.input)
	letter := k.letterFor(blue, "bad again")
	letter.Key, letter.Headers = []byte("ann"), append(letter.Headers, kgo.RecordHeader{Key: "trace", Value: []byte("1")})
	k.produce(letter)
	k.replay(exitOK, "--keep-timestamps")
	k.requireAgain(1, green, "--from", blue)
	again := k.committed(k.input)[1]
	require.Equal(t, "ann", string(again.Key))
	require.Subset(t, headerTexts(again), []string{"trace=1", "__ktxn.replay.earlier=1:0:" + blue, "__ktxn.errors.timestamp=" + strconv.FormatInt(letter.Timestamp.UnixMilli(), 10)})

	// The new group gets it, and fails too. The replay of that letter starts a new history.
	_, stopAfter := k.startLoop(txnloop.ConsumerGroup(green, []string{k.input}))
	stopAfter(1)
	require.Len(t, k.committed(k.letters), 2)
	k.replay(exitOK)
	require.NotContains(t, headerTexts(k.committed(k.input)[2]), "__ktxn.replay.earlier=1:0:"+blue)
}

func TestReassignFollowsALetterThroughSeveralGroups(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue, green := k.strand("a", "b", "c")
	red := k.replayReader("red", k.input)
	k.requireAgain(3, green)
	k.requireAgain(0, blue, "--from", green) // it still has its copies
	k.commitOffset(blue, 1, "")
	k.requireAgain(1, red, "--from", green, "--limit", "1") // blue has come back for a
	_, err := k.adm.DeleteGroup(k.Ctx(), blue)
	require.NoError(t, err)
	k.commitOffset(green, k.committed(k.input)[4].Offset, "")
	k.requireAgain(1, red, "--from", green)
	require.Equal(t, []string{"b for " + red, "c for " + red}, k.replayedTags(k.input)[6:])
}

func TestReassignNeedsProofFromTheOffsets(t *testing.T) {
	t.Parallel()
	gaps := offsetmeta.Metadata{Finished: scheduler.Finished{Ranges: []scheduler.Range{{From: 1, To: 2}}}}.Encode()
	for name, c := range map[string]struct {
		change func(k *loopKit, blue string)
		again  int
		note   string
	}{
		"committed past a gap": {func(k *loopKit, blue string) { k.commitOffset(blue, 0, gaps) }, 1, ""},
		"damaged metadata":     {func(k *loopKit, blue string) { k.commitOffset(blue, 0, gaps+"0") }, 0, "has consumed 2 records replayed for it, such as dead letter 0:0: the offset's metadata is damaged"},
		"deleted": {func(k *loopKit, blue string) {
			_, err := k.adm.DeleteGroup(k.Ctx(), blue)
			require.NoError(k, err)
		}, 0, "it has no offset in partition 0"},
		"running": {func(k *loopKit, blue string) {
			member := k.Kgo(kgo.ConsumeTopics(k.input), kgo.ConsumerGroup(blue), kgo.DisableAutoCommit())
			require.NoError(k, member.PollFetches(k.Ctx()).Err())
		}, 0, ""},
		"reading another topic": {func(k *loopKit, blue string) {
			member := k.Kgo(kgo.ConsumeTopics(k.letters), kgo.ConsumerGroup(blue), kgo.DisableAutoCommit())
			require.NoError(k, member.PollFetches(k.Ctx()).Err())
		}, 2, ""},
	} {
		t.Run(name, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			blue, green := k.strand("a", "b")
			c.change(k, blue)
			require.Len(t, k.strandedPlaces(), c.again)
			require.Contains(t, k.requireAgain(c.again, green), c.note)
		})
	}
}

func TestReassignStopsAtOffsetsThatMayStillCommit(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue, green := k.strand("a")
	session, err := txnsession.New(k.Client(), "last-of-blue")
	require.NoError(t, err)
	defer session.Close(k.Ctx())
	require.NoError(t, session.Initialize(k.Ctx()))
	require.NoError(t, session.Begin(k.Ctx()))
	require.NoError(t, session.SendOffsets(k.Ctx(), map[string]map[int32]kgo.EpochOffset{k.input: {0: {Epoch: -1, Offset: 1}}}, txnsession.Unfenced(blue)))
	_, notes := k.replay(exitFailed, "--group", green, "--reassign")
	require.Contains(t, notes, "an open transaction holds offsets of group "+strconv.Quote(blue))
}

func TestReassignStopsAtATransactionThatMayHideALaterCopy(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	_, green := k.strand("a")
	k.begin("writer", k.order(0, "", "open"))
	_, notes := k.replay(exitFailed, "--group", green, "--reassign")
	require.Regexp(t, `an open transaction may hide .*\n +ktxn .*hanging `, notes)
}

func TestReassignTakesAShareGroupsProofFromItsClaimLog(t *testing.T) {
	t.Parallel()
	for _, log := range []string{"ktxn-claims", "other-claims"} {
		t.Run(log, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			k.ktxn(exitOK, "claims", "create", "--claim-log", log)
			require.NoError(t, shareconsumer.SetGroupConfig(k.Ctx(), k.Client(), "blue", map[string]string{"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed"}))
			green := k.replayReader("green", k.input)
			k.produce(k.order(0, "", "fine"), k.letterFor("blue", "consumed"))
			loop, stopAfter := k.startLoop(txnloop.ShareGroup("blue", []string{k.input}, shareconsumer.ClaimLog(log)))
			k.awaitLoop(loop, 1)
			k.replay(exitOK)
			stopAfter(2)
			k.awaitMarkers(log)
			k.produce(k.letterFor("blue", "stranded"))
			k.replay(exitOK)
			if log != "ktxn-claims" {
				require.Contains(t, k.requireAgain(0, green), "it is a share group without claims in ktxn-claims")
				return
			}
			claim := emptyClaim("blue")
			claim.Topic = log
			end := k.begin("member", claim)
			require.Contains(t, k.requireAgain(0, green), "it has an open claim")
			end(kgo.TryAbort)
			k.requireAgain(1, green, "--from", "blue")
			require.Equal(t, "stranded for "+green, k.replayedTags(k.input)[3])
		})
	}
}

func TestReassignStopsUnlessTheGroupsAreClear(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	shipping := k.replayReader("shipping", k.input)
	k.produce(k.letterFor(shipping, "same"))
	blue, green := k.strand("same")
	k.replayAfterDryRun(exitFailed, "groups that have stopped: "+blue+", "+shipping, "--group", green, "--reassign")
	k.replayAfterDryRun(exitFailed, "is not known to read", "--group", "gren", "--reassign", "--from", blue)
	k.ktxn(exitUsage, "dlq", "replay", k.letters, "--from", blue)
	k.ktxn(exitUsage, "dlq", "list", k.letters, "--stranded", "--pending")
	k.requireAgain(1, green, "--from", blue)
	k.catchUp(green)
	require.Equal(t, []string{"0:0"}, k.strandedPlaces())
}

func TestReassignDoesNotTagInATopicThatHasBecomeCompacted(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue, green := k.strand("a")
	_, err := k.adm.AlterTopicConfigs(k.Ctx(), []kadm.AlterConfig{{Name: "cleanup.policy", Value: new("compact")}}, k.input)
	require.NoError(t, err)
	k.replayAfterDryRun(exitFailed, "is now compacted", "--group", green, "--reassign", "--from", blue)
}

func TestReassignLeavesTheCopiesOfOtherDeadLetterTopics(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue, green := k.replayReader("blue", k.input), k.replayReader("green", k.input)
	shipping, own := k.replayReader("shipping", k.input), k.letters
	letter := k.letterFor(blue, "both")
	k.produce(letter)
	k.replay(exitOK)

	k.letters = k.replayTopic("shipping", 1, "delete")
	ofShipping := k.letterFor(shipping, "both")
	ofShipping.Timestamp = letter.Timestamp
	k.produce(ofShipping)
	k.replay(exitOK)
	k.catchUp(shipping)
	k.produce(k.letterFor(shipping, "only shipping"))
	k.replay(exitOK)

	k.letters = own
	k.requireAgain(1, green, "--from", blue)
	require.Equal(t, "both for "+green, k.replayedTags(k.input)[3])
}

func TestReassignSkipsALetterThatWasReplayedAfterAReset(t *testing.T) {
	for name, flags := range map[string][]string{"for the successor": {"--group", "green-orders", "--reassign"}, "for all": {"--all-groups"}} {
		t.Run(name, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			_, green := k.strand("a")
			_, err := k.adm.DeleteTopic(k.Ctx(), replayName(k.letters))
			require.NoError(t, err)
			_, err = k.adm.DeleteGroup(k.Ctx(), replayName(k.letters))
			require.NoError(t, err)
			k.replay(exitOK, flags...)
			k.requireAgain(0, green)
			require.Len(t, k.committed(k.input), 2)
		})
	}
}

func TestReassignFindsCopiesInAnotherTopic(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	const retry = "retry"
	k.createTopic(retry, map[string]*string{"message.timestamp.type": new("LogAppendTime")})
	blue, green := k.replayReader("blue", retry), k.replayReader("green", retry)
	letter := k.letterFor(blue, "a")
	letter.Headers = append(letter.Headers, kgo.RecordHeader{Key: "__ktxn.errors.timestamp", Value: []byte("7")})
	k.produce(letter)
	k.replayAfterDryRun(exitOK, "--from="+blue+" --to="+retry, "--to", retry, "--keep-timestamps")
	k.requireAgain(1, green, "--from", blue, "--to", retry)
	k.awaitMarkers(retry)
	require.Equal(t, []string{"a for " + blue, "a for " + green}, k.replayedTags(retry))
}

func TestReassignWithoutTheReadACLStillSendsPendingLetters(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue, green := k.strand("a")
	k.produce(k.letterFor(blue, "pending"))
	// A dry run reads the replay's own offsets, those of all groups, and then those of the stopped ones.
	deny := func() *txntest.Injection {
		return k.embedded.Inject(txntest.Fault{Key: int16(kmsg.OffsetFetch), Node: txntest.AnyNode, Skip: 2, Action: txntest.Answer, Code: kerr.GroupAuthorizationFailed.Code})
	}
	denied := deny()
	result, notes := k.replay(exitOK, "--group", green, "--reassign", "--dry-run")
	require.Equal(t, 1, denied.Hits())
	require.EqualValues(t, 1, result.Replayed)
	require.Contains(t, notes, "no record in topic orders is sent again")
	deny()
	k.replay(exitFailed, "--group", green, "--reassign", "--dry-run", "--from", blue)
}

func TestConcurrentReassignsSendEachLetterOnce(t *testing.T) {
	for _, point := range []replayPoint{beforeSendingAgain, afterCommit} {
		t.Run(string(point), func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			blue, green := k.replayReader("blue", k.input), k.replayReader("green", k.input)
			values := k.produceNumberedLetters(replayTxnRecords + 10)
			k.replay(exitOK, "--group", blue)
			resume := k.pausedReplayWith(&replayTrap{point: point, n: 1, opts: replayOptions{group: green, reassign: true, from: blue}})
			k.reassign(green, "--from", blue)
			require.ErrorContains(t, resume(), "another replay of this topic has taken over")
			require.Equal(t, append(values, values...), k.replayedValues())
		})
	}
}

func TestReassignNamesTheReadACL(t *testing.T) {
	t.Parallel()
	k := newKafkaLoopKit(t, kafkatest.Secured())
	blue, green := k.replayReader("blue", k.input), k.replayReader("green", k.input)
	k.produce(k.letterFor(blue, "a"))
	require.NoError(t, replayWith(k.Ctx(), k.letters, new(replayTrap), k.opts...))
	user, name := kafkatest.UniqueID(t), replayName(k.letters)
	require.NoError(t, k.Kafka.AddUser(k.Ctx(), user))
	allow := func(resource kmsg.ACLResourceType, op kmsg.ACLOperation, names ...string) {
		for _, name := range names {
			require.NoError(t, k.Kafka.Allow(k.Ctx(), user, resource, name, op))
		}
	}
	allow(kmsg.ACLResourceTypeTopic, kmsg.ACLOperationAll, name, k.letters)
	allow(kmsg.ACLResourceTypeGroup, kmsg.ACLOperationRead, name)
	allow(kmsg.ACLResourceTypeGroup, kmsg.ACLOperationDescribe, blue, green)
	allow(kmsg.ACLResourceTypeTransactionalId, kmsg.ACLOperationWrite, name)
	allow(kmsg.ACLResourceTypeTopic, kmsg.ACLOperationWrite, k.input)
	replay := func() error {
		return replayWith(k.Ctx(), k.letters, &replayTrap{opts: replayOptions{group: green, reassign: true, from: blue}}, k.Kafka.UserOpts(user)...)
	}
	require.ErrorContains(t, replay(), "missing READ ACL on topic "+strconv.Quote(k.input))
	allow(kmsg.ACLResourceTypeTopic, kmsg.ACLOperationRead, k.input)
	require.ErrorContains(t, replay(), "needs the DESCRIBE_CONFIGS ACL")
	allow(kmsg.ACLResourceTypeTopic, kmsg.ACLOperationDescribeConfigs, k.input)
	require.NoError(t, replay())
	k.awaitMarkers(k.input)
	require.Equal(t, []string{"a for " + blue, "a for " + green}, k.replayedTags(k.input))
}
