package state_test

import (
	"context"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// promptCleanup makes the brokers compact logs and apply retention without their usual delays.
const promptCleanup = "log.cleaner.backoff.ms=100\nlog.retention.check.interval.ms=200\nlog.initial.task.delay.ms=0"

// The shared cluster looks for logs to compact every 15 seconds, and for segments to delete every 5 minutes.
func TestRestoresAfterKafkaHasCleanedUpTheChangelog(t *testing.T) { // not parallel, because its subtests are: see kafkatest.Own
	spec := kafkatest.Latest()
	spec.Overrides = promptCleanup
	c := kafkatest.Own(t, spec)
	for name, test := range map[string]func(*testing.T, *kafkatest.Cluster){
		"tombstone":                      restoreWithoutTheLastTombstone,
		"tombstone of an old key, reset": rebuildWithoutTheLastCheckpoint,
		"tombstone of a new key, reset":  resetToAnEarlierCheckpoint,
		"retention while the loop runs":  restoreAfterRetentionBehindALoop,
		"retention during a downtime":    restoreAfterRetentionInADowntime,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, c)
		})
	}
}

func restoreWithoutTheLastTombstone(t *testing.T, c *kafkatest.Cluster) {
	d := deploy(t, c)
	d.apply(everyKey...)
	d.deleteAndCompact("a")
	d.apply(everyKey...)
}

// The tombstone had the last checkpoint, and the reset erases its copy. The one before it still counts the key.
func rebuildWithoutTheLastCheckpoint(t *testing.T, c *kafkatest.Cluster) {
	d := deploy(t, c)
	d.apply(everyKey...)
	d.moveOffset(d.deleteAndCompact("a"), 1)
	d.followAdvice(adviceRebuild)
}

// The key has left no trace, so the last checkpoint from before it was set describes the table again.
func resetToAnEarlierCheckpoint(t *testing.T, c *kafkatest.Cluster) {
	d := deploy(t, c)
	d.apply(everyKey...)
	d.apply("new")
	d.moveOffset(d.deleteAndCompact("new"), 1)
	d.followAdvice(adviceReset)
}

// deleteAndCompact makes a key's tombstone the last committed record of its partition, which it returns, and waits until
// the cleaner has removed it.
func (d *deployment) deleteAndCompact(key string) (partition int32) {
	d.Helper()
	d.apply(key + "=delete")
	hasKey := func(r *kgo.Record) bool { return string(r.Key) == key }
	records := d.committedIn(d.changelog)
	i := slices.IndexFunc(records, func(r *kgo.Record) bool { return hasKey(r) && r.Value == nil })
	require.GreaterOrEqual(d, i, 0, "the tombstone")
	partition = records[i].Partition

	retention := "delete.retention.ms=100"
	if !kafkatest.Latest().Has(kafkatest.DeleteHorizon) {
		// A tombstone's age is how much older its segment is than the last clean one. The cleaner merges this small log
		// into one segment, so the age stays 0.
		retention = "delete.retention.ms=0"
	}
	// The cleaner needs two passes over a tombstone, and a newly closed segment for each. Aborted records close them.
	d.setConfigs("segment.ms=100", retention, "min.cleanable.dirty.ratio=0.0")
	aborter := d.Kgo(kgo.TransactionalID(d.changelog), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	d.poll("the tombstone is gone", func() bool {
		require.NoError(d, aborter.BeginTransaction())
		d.on(d.changelog).writeWith(aborter, partition, []string{"aborted=1"})
		require.NoError(d, aborter.EndTransaction(d.Ctx(), kgo.TryAbort))
		return !slices.ContainsFunc(d.committedIn(d.changelog), hasKey)
	})
	require.Equal(d, d.want, d.totals())
	return partition
}

// deployWithRetention writes a value for each key. isDeleted reports whether retention has deleted all of them.
func deployWithRetention(t *testing.T, c *kafkatest.Cluster) (_ *deployment, isDeleted func() bool) {
	d := deploy(t, c, state.ExpireAfter(time.Second))
	d.apply(everyKey...)
	ends := d.listed(d.admin().ListEndOffsets, d.changelog)
	d.setConfigs("segment.ms=100", "retention.ms=5000")
	return d, func() bool {
		for index, start := range d.listed(d.admin().ListStartOffsets, d.changelog) {
			if start.Offset < ends[index].Offset {
				return false
			}
		}
		return true
	}
}

// requireExpired checks that a new process runs, and that no key has a value.
//
// The input follows the restore. A restore fails if a record has waited for longer than the values last, since retention
// may then have deleted one that it needs. Here that would be a race against one second.
func (d *deployment) requireExpired() {
	d.Helper()
	totals, seen := d.table(), kafkatest.Topic(d, d.Kafka, 1)
	w := d.startLoop(d.input(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		_, hasValue, err := totals.Get(tx, r)
		if !hasValue {
			tx.Produce(ctx, &kgo.Record{Topic: seen, Value: r.Key}, nil)
		}
		return err
	}), totals.Opt())
	isFed := false
	require.NoError(d, d.runUntil(w, "the loop has restored, and finished the input", func() bool {
		if !isFed && d.hasFinished(w) {
			d.feed(everyKey...)
			isFed = true
		}
		return isFed && d.hasFinished(w)
	}))
	require.ElementsMatch(d, everyKey, testkit.Values(d.committedIn(seen)), "the keys without a value")
}

// The checkpoints stay recent, so their digests must match what retention has left.
func restoreAfterRetentionBehindALoop(t *testing.T, c *kafkatest.Cluster) {
	d, isDeleted := deployWithRetention(t, c)
	w := d.launch()
	d.poll("retention has deleted the first values", func() bool {
		d.write(0, "busy-0")
		d.write(1, "busy-1")
		return isDeleted()
	})
	require.NoError(t, d.finish(w))
	d.requireExpired()
}

// The last checkpoints count values that are gone.
func restoreAfterRetentionInADowntime(t *testing.T, c *kafkatest.Cluster) {
	d, isDeleted := deployWithRetention(t, c)
	d.poll("retention has deleted all values", isDeleted)
	d.requireExpired()
}

// The commands of docs/reference/state-rebuild.md show the policy, and what retention has deleted.
func TestOnlyACompactedTopicKeepsOldValuesOnKafka(t *testing.T) {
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

// docs/reference/state.md advises a delete.retention.ms that is longer than any downtime.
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
