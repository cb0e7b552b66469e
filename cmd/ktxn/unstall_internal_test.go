package main

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/shareconsumer"
)

// It runs the command that a stalled member reports, as docs/reference/kafka-bugs.md has it.
func TestUnstallSkipsAbortedRecordsAndNoOthers(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/reference/kafka-bugs.md")
	require.NoError(t, err)
	line := regexp.MustCompile("run `ktxn (unstall [^`]+)`").FindStringSubmatch(string(page))[1]
	onEmbeddedAndKafka(t, func(t *testing.T, k *loopKit) {
		k.Needs(kafkatest.ShareGroups)
		group, nc := kafkatest.UniqueID(t), k.Client()
		command := strings.Fields(strings.NewReplacer("shared-billing", group, "orders", k.input).Replace(line))
		require.NoError(t, shareconsumer.SetGroupConfig(k.Ctx(), nc, group, map[string]string{
			"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
		}))
		// withNext starts a member, checks its first record, and finishes that with a status.
		withNext := func(want string, status kgo.AckStatus, meanwhile func()) {
			c, err := shareconsumer.New(nc, group, shareconsumer.Topics(k.input))
			require.NoError(t, err)
			b, err := c.Poll(k.Ctx(), 1)
			require.NoError(t, err)
			require.Equal(t, want, string(b.Records[0].Value))
			meanwhile()
			b.Records[0].Ack(status)
			require.NoError(t, c.Close(k.Ctx()))
		}
		k.produce(k.order(0, "a", "before"))
		withNext("before", kgo.AckRelease, func() {
			require.Contains(t, k.ktxn(exitFailed, command...).stderr, "still has members")
		})
		var aborted []*kgo.Record
		for range 5000 {
			aborted = append(aborted, k.order(0, "a", "aborted"))
		}
		k.begin(group, aborted...)(kgo.TryAbort)
		k.produce(k.order(0, "a", "behind"))
		require.Contains(t, k.ktxn(exitOK, command...).stdout, "nothing was changed", "a committed record is unfinished")

		withNext("before", kgo.AckAccept, func() {})
		require.Regexp(t, `^Would move partition 0 from offset \d+ to 5002.\n$`, k.ktxn(exitOK, "unstall", group, k.input, "--dry-run").stdout)
		require.Regexp(t, `^Moved partition 0 from offset \d+ to 5002.\n$`, k.ktxn(exitOK, command...).stdout)
		withNext("behind", kgo.AckAccept, func() {})
	})
}

func TestUnstallRejectsUnknownNames(t *testing.T) {
	t.Parallel()
	k := newEmbeddedLoopKit(t)
	k.ktxn(exitUsage, "unstall", "workers", "a/b")
	require.Contains(t, k.ktxn(exitFailed, "unstall", "workers", k.input).stderr, "GROUP_ID_NOT_FOUND")
}
