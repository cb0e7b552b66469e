package main

import (
	"context"
	"encoding/binary"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/hanging"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// The tests in this file follow the manual's advice, and show the harm of ignoring it.

func TestAbortByPrefixLosesNothingOnlyAfterEveryRowHasEnded(t *testing.T) {
	for name, c := range map[string]struct {
		reruns bool
		want   []string
	}{
		"as advised": {true, []string{"prepared"}},
		"too early":  {false, nil},
	} {
		t.Run(name, func(t *testing.T) {
			k := embeddedTxnKit(t)
			file := savedAs(t, "prepared.txt", txnLines(k.writer("wages-0").prepare("prepared")))
			k.writer("wages-1").open("unfinished")
			denied := k.embedded.Inject(txntest.Fault{
				Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.TransactionalIDAuthorizationFailed.Code,
			})
			require.NotEqual(t, exitOK, invocation{seeds: k.Seeds}.run(t, "commit", file).code)
			require.Equal(t, 1, denied.Hits())
			if c.reruns {
				require.Equal(t, []endResult{resultCommitted}, k.results(exitOK, "", "commit", file))
			}
			k.ktxn(exitOK, "y\n", "abort", "--prefix", "wages-")
			require.ElementsMatch(t, c.want, testkit.Values(k.Committed()))
		})
	}
}

func TestCommitOfAnUnpreparedTransactionPublishesPartOfItsWork(t *testing.T) {
	k := embeddedTxnKit(t)
	w := k.writer("transfers").open("debit")
	k.ktxn(exitOK, "", "commit", savedAs(t, "open.txt", txnLines(k.describe(w.id).Prepared)))
	require.Error(t, w.write(0, "credit"))
	require.Equal(t, []string{"debit"}, testkit.Values(k.Committed()))
}

func TestEndingAnOpenTransactionAlsoDecidesAnEarlierOneWithoutAMarker(t *testing.T) {
	for outcome, want := range map[hanging.Outcome][]string{hanging.Commit: {"lost", "open"}, hanging.Abort: nil} {
		t.Run(string(outcome), func(t *testing.T) {
			k := embeddedHangKit(t)
			w := k.writer("id")
			k.lose(w, outcome == hanging.Abort) // the earlier transaction has the opposite outcome
			k.begin(w, "open", 0)
			f := k.finding("--older-than", "0")
			require.Contains(t, f.Detail, "an earlier transaction")
			k.paste(exitOK, k.choice(f, outcome))
			k.expect(t, exitOK, "hanging", "--older-than", "0")
			require.ElementsMatch(t, want, k.visible(0))
		})
	}
}

func TestHangingFindsTheTransactionThatBlocksAShareGroup(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.ktxn(exitOK, "claims", "create")
	require.NoError(t, shareconsumer.SetGroupConfig(k.Ctx(), k.Client(), "shipping", map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
	}))
	k.produce(k.order(0, "ann", "before"))
	end := k.begin("upstream", k.order(0, "ann", "open"))
	loop, stopAfter := k.startLoop(txnloop.ShareGroup("shipping", []string{k.input}))
	k.awaitLoop(loop, 1)
	require.Contains(t, k.ktxn(exitFound, "hanging", "--group", "shipping", "--older-than", "0").stdout, `Transactional ID "upstream"`)
	end(kgo.TryCommit)
	stopAfter(2)
}

// failuresOf runs a group's loop until it has finished n more records. It returns how many of them reached the handler
// and were rejected.
func (k *loopKit) failuresOf(group string, n int64) int {
	k.Helper()
	before := len(k.committed(k.letters))
	_, stopAfter := k.startLoop(txnloop.ConsumerGroup(group, []string{k.input}))
	stopAfter(n)
	return len(k.committed(k.letters)) - before
}

func TestReplacedGroupGetsItsLettersOnlyWithReassign(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.produce(k.order(0, "ann", "bad order"))
	require.Equal(t, 1, k.failuresOf("billing", 1))
	k.catchUp("billing-v2")
	k.replay(exitOK)
	require.Zero(t, k.failuresOf("billing-v2", 1), "the copy is tagged for billing")

	k.replay(exitOK, strings.Fields("--group billing-v2 --reassign --from billing")...)
	require.Equal(t, 1, k.failuresOf("billing-v2", 1))
	require.Equal(t, 1, k.failuresOf("billing", 2), "the old group processes its copy too if it runs again")
}

func TestReplayedRecordReachesOtherClientsAfterNewerRecordsOfItsKey(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.produce(k.order(0, "ann", "bad older"), k.order(0, "ann", "newer"))
	require.Equal(t, 1, k.failuresOf("billing", 2))
	k.catchUp("shipping")
	k.replayAfterDryRun(exitOK, "also read by shipping")
	require.Zero(t, k.failuresOf("shipping", 1), "a loop skips the copy")

	other := k.Kgo(kgo.ConsumeTopics(k.input), kgo.ConsumerGroup("audit"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	var got []string
	for len(got) < 3 {
		fetches := other.PollFetches(k.Ctx())
		require.NoError(t, fetches.Err())
		got = append(got, testkit.Values(fetches.Records())...)
	}
	require.Equal(t, []string{"bad older", "newer", "bad older"}, got)
}

// TestReplayPositionOutlivesItsTopic and TestReplayPositionOutlivesTheGroupsOffsets reset only one of the positions.
func TestResettingBothPositionsReplaysTheLettersAgain(t *testing.T) {
	for name, resetGroup := range map[string]func(k *loopKit, group string) error{
		"deleted": func(k *loopKit, group string) error {
			_, err := k.adm.DeleteGroup(k.Ctx(), group)
			return err
		},
		"rewound": func(k *loopKit, group string) error {
			return k.adm.CommitAllOffsets(k.Ctx(), group, kadm.Offsets{k.letters: {0: {Topic: k.letters, LeaderEpoch: -1}}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			values := k.produceNumberedLetters(2)
			k.replay(exitOK)
			_, err := k.adm.DeleteTopic(k.Ctx(), replayName(k.letters))
			require.NoError(t, err)
			require.NoError(t, resetGroup(k, replayName(k.letters)))
			k.replay(exitOK)
			require.Equal(t, slices.Concat(values, values), k.replayedValues())
		})
	}
}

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
