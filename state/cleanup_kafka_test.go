package state_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// The shared cluster looks for logs to compact every 15 seconds, and for segments to delete every 5 minutes.
func TestRestoresAfterKafkaHasCleanedUpTheChangelog(t *testing.T) {
	t.Parallel()
	spec := kafkatest.Latest()
	spec.Overrides = "log.cleaner.backoff.ms=100\nlog.retention.check.interval.ms=200\nlog.initial.task.delay.ms=0"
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
func (d *deployment) requireExpired() {
	d.Helper()
	totals, seen := d.table(), kafkatest.Topic(d, d.Kafka, 1)
	d.feed(everyKey...)
	require.NoError(d, d.finish(d.startLoop(d.input(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		_, hasValue, err := totals.Get(tx, r)
		if !hasValue {
			tx.Produce(ctx, &kgo.Record{Topic: seen, Value: r.Key}, nil)
		}
		return err
	}), totals.Opt())))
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
