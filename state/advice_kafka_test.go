package state_test

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/state"
)

// promptCleanup makes the brokers compact logs and apply retention without their usual delays.
const promptCleanup = "log.cleaner.backoff.ms=100\nlog.retention.check.interval.ms=200\nlog.initial.task.delay.ms=0"

func TestAdviceAboutTheCleanupPolicyHoldsOnKafka(t *testing.T) {
	t.Parallel()
	spec := kafkatest.Latest()
	spec.Overrides = promptCleanup
	// Here the changelog stands for any compacted topic, and the input for any other.
	d := deploy(t, kafkatest.Own(t, spec))
	compacted, deleting := d.on(d.changelog), d.kit
	compacted.write(0, "old=1")
	deleting.write(0, "old=1")

	const startOffsets, policy = "kafka-get-offsets.sh", "kafka-configs.sh"
	require.ElementsMatch(t, []string{d.Topic + ":0:0", d.Topic + ":1:0"}, deleting.runDocumented(startOffsets))
	require.Equal(t, []string{"cleanup.policy=delete"}, deleting.runDocumented(policy))
	require.Equal(t, []string{"cleanup.policy=compact"}, compacted.runDocumented(policy))

	d.setConfigs("segment.ms=100", "retention.ms=100")
	d.configure(d.Topic, "retention.ms", "100")
	d.poll("retention has deleted the record", func() bool { return d.listed(d.admin().ListStartOffsets, d.Topic)[0].Offset == 1 })
	require.Contains(t, deleting.runDocumented(startOffsets), d.Topic+":0:1")
	deleting.requireContents(deleting.loadedView())
	compacted.requireContents(compacted.loadedView(), "old=1")
}

// runDocumented runs a command from the first step of a rebuild for the kit's topic, and returns its lines of output.
func (k *kit) runDocumented(script string) []string {
	k.Helper()
	page, err := os.ReadFile("../docs/reference/state-rebuild.md")
	require.NoError(k, err)
	line := regexp.MustCompile(`(?m)^ *` + script + ` (.*?)(?: \| grep -o '(.*)')?$`).FindStringSubmatch(string(page))
	require.NotNil(k, line, script)
	args, grep := strings.NewReplacer("HOST:9092", k.Kafka.Seeds()[0], "orders", k.Topic).Replace(line[1]), line[2]
	out, err := kafkatest.RunBinScript(k.Ctx(), k.TempDir(), script, strings.Fields(args)...)
	require.NoError(k, err)
	if grep != "" {
		out = strings.Join(regexp.MustCompile(grep).FindAllString(out, -1), "\n")
	}
	return strings.Fields(out)
}

func TestTombstonesMustOutlastABrokersDowntime(t *testing.T) {
	t.Parallel()
	const absent = 3
	spec := kafkatest.ThreeNodes()
	spec.Overrides += "\n" + promptCleanup
	c := kafkatest.Own(t, spec)
	short, long := deploy(t, c), deploy(t, c)
	long.setConfigs("segment.ms=100", "min.cleanable.dirty.ratio=0.0") // its delete.retention.ms stays at a day
	short.apply(everyKey...)
	long.apply(everyKey...)

	require.NoError(t, c.Kill(absent))
	long.poll("the node has left all in-sync replicas", func() bool {
		topics, err := long.admin().ListTopicsWithInternal(long.Ctx())
		isInSync := err != nil
		for _, topic := range topics {
			for _, p := range topic.Partitions {
				isInSync = isInSync || slices.Contains(p.ISR, absent)
			}
		}
		return !isInSync
	})
	long.apply("a=delete")
	partition := short.deleteAndCompact("a") // both inputs have two partitions, so the key has the same one in each
	require.NoError(t, c.Restart(long.Ctx(), absent))
	require.NoError(t, c.MoveLeader(long.Ctx(), short.changelog, partition, absent))
	require.NoError(t, c.MoveLeader(long.Ctx(), long.changelog, partition, absent))

	require.Contains(t, short.totals(), "a", "the deleted value is back")
	require.ErrorIs(t, short.finish(short.launch()), state.ErrMismatch)
	long.apply(everyKey...)
}
