package state_test

import (
	"context"
	"crypto/rand"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

func deployOnSharedKafka(t *testing.T) *deployment {
	t.Helper()
	t.Parallel()
	return deploy(t, kafkatest.Shared(t, kafkatest.Latest()))
}

func TestTotalsAreExactOnKafkaOnceMovedOffsetsAreResetAsAdvised(t *testing.T) {
	t.Parallel()
	for name, mistake := range map[string]func(*deployment){
		"backward": func(d *deployment) { d.moveOffsetsBy(-1) },
		"forward":  func(d *deployment) { d.moveOffsetsBy(1) },
		"expired": func(d *deployment) {
			deleted, err := d.admin().DeleteOffsets(d.Ctx(), d.group, d.groupOffsets().Partitions())
			require.NoError(d, err)
			deleted.EachError(func(_ string, _ int32, err error) { require.NoError(d, err) })
		},
		"without the table": func(d *deployment) {
			require.NoError(d, d.runUntil(d.startLoop(d.input(), ignore), "the input is committed", d.hasNoLag))
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := deployOnSharedKafka(t)
			d.apply(everyKey...)
			d.feed(everyKey...)
			mistake(d)
			d.followAdvice(adviceReset)
		})
	}
}

// deleteBefore deletes the first records of each partition of the changelog, or all for -1. Kafka allows that only
// while the topic's policy includes "delete".
func (d *deployment) deleteBefore(offset int64) {
	d.Helper()
	d.setConfigs("cleanup.policy=compact,delete")
	for index := range int32(d.partitions) {
		var offsets kadm.Offsets
		offsets.Add(kadm.Offset{Topic: d.changelog, Partition: index, At: offset})
		d.poll("the log has the new policy", func() bool {
			deleted, err := d.admin().DeleteRecords(d.Ctx(), offsets)
			require.NoError(d, err)
			if errors.Is(deleted.Error(), kerr.PolicyViolation) {
				return false
			}
			require.NoError(d, deleted.Error())
			return true
		})
	}
	d.setConfigs("cleanup.policy=compact")
}

func TestTotalsAreExactOnKafkaOnceADamagedChangelogIsRebuilt(t *testing.T) {
	t.Parallel()
	for name, mistake := range map[string]func(*deployment){
		"emptied":               func(d *deployment) { d.deleteBefore(-1) },
		"first records deleted": func(d *deployment) { d.deleteBefore(1) },
		"recreated":             (*deployment).recreateChangelog,
	} {
		t.Run(name, func(t *testing.T) {
			d := deployOnSharedKafka(t)
			d.apply(everyKey...)
			d.feed(everyKey...)
			mistake(d)
			d.followAdvice(adviceRebuild)
		})
	}
}

func TestDeletingOnlyOverwrittenValuesIsNoMismatchOnKafka(t *testing.T) {
	d := deployOnSharedKafka(t)
	d.apply(everyKey...)
	d.apply(everyKey...)
	d.deleteBefore(1)
	d.apply(everyKey...)
}

// These are the steps of "Add partitions" in the guide.
func TestTotalsAreExactOnKafkaOnceAGrownInputHasANewChangelog(t *testing.T) {
	const advice = `see "Add partitions"`
	d := deployOnSharedKafka(t)
	d.apply(everyKey...)
	d.feed("a=delete", "b", "c")
	running := d.launch()
	d.poll("the loop has finished", func() bool { return d.hasFinished(running) })

	grown, err := d.admin().CreatePartitions(d.Ctx(), 1, d.Topic)
	require.NoError(t, err)
	require.NoError(t, grown.Error())
	d.partitions++
	d.awaitPartitions(d.Topic, d.partitions)
	require.ErrorContains(t, running.failure(), advice)
	require.ErrorContains(t, d.launch().failure(), advice)

	old := d.changelog
	d.changelog += "-2"
	d.createChangelog()
	d.copyChangelog(old)
	require.ErrorIs(t, d.launch().failure(), state.ErrMismatch)

	// No record arrives while the option is set, so only the restores can store the new checkpoints.
	before := d.groupOffsets()
	require.NoError(t, d.runUntil(d.launch(state.AcceptOffsets()), "each partition has a new checkpoint", func() bool {
		changed := 0
		for index, o := range d.groupOffsets()[d.Topic] {
			if o.Metadata != before[d.Topic][index].Metadata {
				changed++
			}
		}
		return changed == d.partitions
	}))

	d.producer = d.Kgo() // knows the new partition
	d.apply(everyKey...)
	require.Positive(t, d.listed(d.admin().ListEndOffsets, d.Topic)[2].Offset, "some keys have moved")
	d.apply(everyKey...)
}

func (d *deployment) copyChangelog(from string) {
	d.Helper()
	records := int64(len(d.committedIn(from)))
	w := d.startLoop(txnloop.ConsumerGroup(d.group+"-copy", []string{from}), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		tx.Produce(ctx, &kgo.Record{Topic: d.changelog, Key: r.Key, Value: r.Value}, nil)
		return nil
	}))
	require.NoError(d, d.runUntil(w, "the changelog is copied", func() bool { return w.Stats().Records == records }))
}

// The value is small enough for the client, so it is the broker that rejects it.
func TestAValueThatKafkaRejectsAsTooLargeFailsOnlyItsRecord(t *testing.T) {
	d := deployOnSharedKafka(t)
	d.setConfigs("max.message.bytes=2000")
	letters, joined := kafkatest.Topic(t, d.Kafka, 1), state.NewTable(d.changelog, state.Bytes())
	join := txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		value, _, err := joined.Get(tx, r)
		if err != nil {
			return err
		}
		value = append(value, r.Value...)
		for string(r.Value) == "huge" && len(value) < 20_000 {
			value = append(value, rand.Text()...) // too random to be compressed to the limit
		}
		return joined.Set(tx, r, value)
	})
	for _, texts := range [][]string{{"a=1", "b=1", "b=huge", "a=2", "b=2", "c=1"}, {"a=3", "b=3"}} {
		d.write(0, texts...)
		loop := d.startLoop(d.input(), join, joined.Opt(), txnloop.DeadLetters(letters), txnloop.RetryFor(time.Second), txnloop.ProbeAhead())
		require.NoError(t, d.finish(loop))
	}
	require.Equal(t, map[string]int{"a": 123, "b": 123, "c": 1}, d.totals())
	require.Equal(t, []string{"huge"}, testkit.Values(d.committedIn(letters)))
}
