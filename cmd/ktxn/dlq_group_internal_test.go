package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func (k *loopKit) failAll(key kmsg.Key, code *kerr.Error) *txntest.Injection {
	return k.embedded.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Times: -1, Action: txntest.Answer, Code: code.Code})
}

func TestReplayAddsNoTagForTheOnlyReaderIfItHasStopped(t *testing.T) {
	t.Parallel()
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		blue := k.replayReader("blue", k.input)
		k.produce(k.letterFor(blue, "a"), k.letterFor(blue, "b"), k.letterFor(blue, "c"))
		_, notes := k.replay(exitOK, "--limit", "1")
		require.NotContains(t, notes, "Warning")
		k.replayAfterDryRun(exitOK, "Warning: group "+blue+" has no members", "--limit", "1", "--group", blue)
		k.replayReader("shipping", k.input)
		k.replayAfterDryRun(exitOK, "--group NAME --reassign --from="+blue)
		require.Equal(t, []string{"a", "b for " + blue, "c for " + blue}, k.replayedTags(k.input))
	})
}

func TestReplayTagsForTheOnlyReaderIfItRuns(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	k.produce(k.letterFor("blue", "a"), k.order(0, "", "fine"))
	loop, _ := k.startLoop(txnloop.ConsumerGroup("blue", []string{k.input}))
	k.awaitLoop(loop, 1)
	_, notes := k.replay(exitOK)
	require.NotContains(t, notes, "Warning")
	require.Equal(t, []string{"fine", "a for blue"}, k.replayedTags(k.input))
}

func TestReplayTagsForAStoppedGroupIfOthersMayBeHidden(t *testing.T) {
	for _, c := range []struct {
		key  kmsg.Key
		code *kerr.Error
	}{
		{kmsg.DescribeCluster, kerr.UnknownServerError},
		{kmsg.DescribeGroups, kerr.GroupAuthorizationFailed},
		{kmsg.DescribeGroups, kerr.UnknownServerError},
	} {
		t.Run(c.key.Name()+" "+c.code.Message, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			blue, other := k.replayReader("blue", k.input), k.replayTopic("other", 1, "delete")
			loop, _ := k.startLoop(txnloop.ConsumerGroup("unrelated", []string{other}))
			fine := k.order(0, "", "fine")
			fine.Topic = other
			k.produce(k.letterFor(blue, "a"), fine)
			k.awaitLoop(loop, 1)
			failing := k.failAll(c.key, c.code)
			k.replayAfterDryRun(exitOK, "has no members")
			require.Positive(t, failing.Hits())
			require.Equal(t, []string{"a for " + blue}, k.replayedTags(k.input))
		})
	}
}

func TestReplayPromptsAtATerminalBeforeItTagsForAStoppedGroup(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	blue := k.replayReader("blue", k.input)
	k.replayReader("green", k.input)
	k.produce(k.letterFor(blue, "a"), k.letterFor(blue, "b"), k.letterFor(blue, "c"))
	typing := func(response string, code int, flags ...string) string {
		return invocation{seeds: k.Seeds, stdin: response, isInteractive: true}.expect(t, code, append([]string{"dlq", "replay", k.letters}, flags...)...).stderr
	}
	require.NotContains(t, typing("", exitOK, "--dry-run"), "[y/N]")
	require.Contains(t, typing("n\n", exitFailed), "was not confirmed")
	require.Empty(t, k.replayedValues())
	require.NotContains(t, typing("", exitOK, "--yes", "--limit", "1"), "[y/N]")
	require.Contains(t, typing("y\n", exitOK), "Replay the records for group "+blue+"? [y/N]") // once for both
	k.awaitMarkers(k.input)
	require.Equal(t, []string{"a", "b", "c"}, k.replayedValues())
}

func TestReplayDescribesManyGroupsInFewRequests(t *testing.T) {
	t.Parallel()
	const groups = 600
	k := newEmbeddedLoopKit(t)
	for i := range groups {
		k.replayReader(fmt.Sprint("reader", i), k.input)
	}
	k.produce(k.letterFor("reader599-"+k.input, "a"))
	requests := func() int {
		return k.embedded.Requests(int16(kmsg.OffsetFetch)) + k.embedded.Requests(int16(kmsg.FindCoordinator)) + k.embedded.Requests(int16(kmsg.DescribeGroups))
	}
	before := requests()
	require.Contains(t, k.ktxn(exitOK, "dlq", "replay", k.letters, "--dry-run").stderr, "and 499 more")
	require.Less(t, requests()-before, 20)
}

func TestGroupsAreFoundOnBrokersThatCannotBatch(t *testing.T) {
	k := newEmbeddedLoopKit(t, txntest.KfakeOpts(kfake.MaxVersions(kversion.V2_8_0())))
	want := []string{k.replayReader("a", k.input), k.replayReader("b", k.input)}
	groups := dlq.FindGroups(k.Ctx(), k.cl)
	require.NoError(t, groups.Err)
	require.Equal(t, want, groups.ReadersOf(k.input).Except(""))
}

// createShareGroup leaves a share group without members that has an offset in the input.
func (k *loopKit) createShareGroup(name string) {
	k.Helper()
	req := kmsg.NewPtrAlterShareGroupOffsetsRequest()
	req.GroupID = name
	req.Topics = []kmsg.AlterShareGroupOffsetsRequestTopic{{Topic: k.input, Partitions: []kmsg.AlterShareGroupOffsetsRequestTopicPartition{{}}}}
	resp, err := req.RequestWith(k.Ctx(), k.cl)
	require.NoError(k, err)
	require.Zero(k, resp.ErrorCode)
}

func TestOffsetsOfShareGroupsAreDescribedOneAtATime(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct{ failures, wantFound int }{"healthy": {0, 60}, "the first request fails": {1, 59}} {
		t.Run(name, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			for i := range 60 {
				k.createShareGroup(fmt.Sprint("mailer", i))
			}
			const key = int16(kmsg.DescribeShareGroupOffsets)
			if tt.failures > 0 {
				k.embedded.Inject(txntest.Fault{Key: key, Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.UnknownServerError.Code})
			}
			groups := dlq.FindGroups(k.Ctx(), k.cl)
			require.Equal(t, tt.failures > 0, groups.Err != nil, "%v", groups.Err)
			require.Len(t, groups.ReadersOf(k.input).Except(""), tt.wantFound)
			require.Equal(t, 60, k.embedded.Requests(key))
		})
	}
}

func TestShareGroupsShareTheWaitOnlyDuringAnOutage(t *testing.T) {
	t.Parallel()
	const shareGroups = 60
	for name, tt := range map[string]struct {
		delay                   time.Duration
		times                   int
		wantRequests, wantFound int
	}{
		"busy":           {15 * time.Second, -1, shareGroups, shareGroups},
		"brief outage":   {31 * time.Second, 1, shareGroups - 24, shareGroups},
		"lasting outage": {31 * time.Second, -1, 4, shareGroups},
		"silent":         {time.Hour, -1, 4, 0},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.WithKit(t, func(kit *testkit.Kit, c *txntest.Cluster) {
				k := (&loopKit{Kit: kit, embedded: c, opts: c.Opts(), input: kit.Topic}).connected()
				for i := range shareGroups {
					k.createShareGroup(fmt.Sprint("mailer", i))
				}
				const key = int16(kmsg.DescribeShareGroupOffsets)
				c.Inject(txntest.Fault{Key: key, Node: txntest.AnyNode, Times: tt.times, Action: txntest.Delay, Delay: tt.delay})

				groups := dlq.FindGroups(kit.Context(), k.cl)
				require.Equal(kit, tt.wantFound < shareGroups, groups.Err != nil, "%v", groups.Err)
				require.Len(kit, groups.ReadersOf(k.input).Except(""), tt.wantFound)
				require.Equal(kit, tt.wantRequests, c.Requests(key))
			}, txntest.NumBrokers(1), txntest.SeedTopics(1, "t"))
		})
	}
}

func TestShareGroupsAreFoundIfTheirCoordinatorTakesLongerThanKgoWaits(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.createShareGroup("mailer")
	slow := k.embedded.Inject(txntest.Fault{Key: int16(kmsg.DescribeShareGroupOffsets), Node: txntest.AnyNode, Times: -1, Action: txntest.Delay, Delay: 3 * time.Second})

	groups := dlq.FindGroups(k.Ctx(), k.Kgo(append(k.opts, kgo.RequestTimeoutOverhead(2*time.Second))...))
	require.NoError(t, groups.Err)
	require.True(t, groups.ReadersOf(k.input).Has("mailer"))
	require.Equal(t, 1, slow.Hits())
}

func TestReplayEndsAtTheTimeoutWhileItLooksUpGroups(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.produce(k.letterFor(k.replayReader("billing", k.input), "a"))
	slow := k.embedded.Inject(txntest.Fault{Key: int16(kmsg.ListGroups), Node: txntest.AnyNode, Times: -1, Action: txntest.Delay, Delay: time.Hour})
	ctx, expire := context.WithCancelCause(k.Ctx()) // as --timeout does
	defer expire(nil)
	done := make(chan error, 1)
	go func() { done <- replayWith(ctx, k.letters, new(replayTrap), k.opts...) }()
	require.Eventually(t, func() bool { return slow.Hits() > 0 }, time.Minute, 10*time.Millisecond)
	expire(errors.New("--timeout has expired"))
	require.ErrorContains(t, <-done, "looking up the cluster's groups: --timeout has expired")
}

func TestScriptNeedsYesIfARecordMayTakeEffectTwice(t *testing.T) {
	for doubt, setUp := range map[string]func(k *loopKit){
		"the other groups are ktxn loops or sinks": func(k *loopKit) {
			k.replayReader("shipping", k.input)
			k.produce(k.letterFor(k.replayReader("billing", k.input), "a"))
		},
		"the records need no tag": func(k *loopKit) { k.produce(k.letter("a")) },
	} {
		t.Run(doubt, func(t *testing.T) {
			k := newEmbeddedLoopKit(t)
			setUp(k)
			k.ktxn(exitOK, "dlq", "replay", k.letters, "--dry-run")
			stderr := k.ktxn(exitFailed, "dlq", "replay", k.letters).stderr
			require.Contains(t, strings.Join(strings.Fields(stderr), " "), "add --yes if "+doubt)
			require.Empty(t, k.replayedValues())
			k.replay(exitOK)
			require.Equal(t, []string{"a"}, k.replayedValues())
		})
	}
}

func TestFlagThatSettlesTheTagNeedsNoYes(t *testing.T) {
	k := newEmbeddedLoopKit(t)
	billing := k.replayReader("billing", k.input)
	k.produce(k.letterFor(billing, "a"), k.letterFor(billing, "b"))
	k.ktxn(exitOK, "dlq", "replay", k.letters, "--limit", "1", "--group", billing)
	k.ktxn(exitOK, "dlq", "replay", k.letters, "--all-groups")
	require.Equal(t, []string{"a", "b"}, k.replayedValues())
}
