package state_test

import (
	"context"
	"errors"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// deployment counts records by key on a real Kafka. Its input is the kit's topic.
type deployment struct {
	*kit

	group, changelog string
	partitions       int
	tableOpts        []state.Opt
	producer         *kgo.Client // with the default partitioner
	want             map[string]int
}

// everyKey has keys for each of two or three partitions.
var everyKey = strings.Fields("a b c d e f g h i j k l")

func deploy(t *testing.T, c *kafkatest.Cluster, opts ...state.Opt) *deployment {
	t.Helper()
	k := newKit(testkit.On(t, c, 2))
	d := &deployment{
		kit: k, group: kafkatest.UniqueID(t), changelog: k.Topic + "-log", partitions: 2,
		tableOpts: opts, producer: k.Kgo(), want: make(map[string]int),
	}
	d.createChangelog()
	return d
}

func (d *deployment) table(opts ...state.Opt) *table {
	return state.NewTable(d.changelog, state.JSON[int](), append(opts, d.tableOpts...)...)
}

func (d *deployment) createChangelog() {
	d.Helper()
	require.NoError(d, d.table().CreateChangelog(d.Ctx(), d.Client(), d.Topic))
}

// feed writes a record for each "key" or "key=value", and notes what the totals must be.
func (d *deployment) feed(texts ...string) {
	d.Helper()
	var records []*kgo.Record
	for _, text := range texts {
		r := d.record(0, text)
		if d.want[string(r.Key)]++; string(r.Value) == "delete" {
			delete(d.want, string(r.Key))
		}
		records = append(records, r)
	}
	require.NoError(d, d.producer.ProduceSync(d.Ctx(), records...).FirstErr())
}

func (d *deployment) input() txnloop.Source {
	return txnloop.ConsumerGroup(d.group, []string{d.Topic})
}

// launch starts a process that counts.
func (d *deployment) launch(opts ...state.Opt) *worker {
	d.Helper()
	totals := d.table(opts...)
	return d.startLoop(d.input(), txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if string(r.Value) == "delete" {
			return totals.Delete(tx, r)
		}
		n, _, err := totals.Get(tx, r)
		if err != nil {
			return err
		}
		return totals.Set(tx, r, n+1)
	}), totals.Opt())
}

func (d *deployment) poll(what string, holds func() bool) {
	d.Helper()
	for ctx := d.Ctx(); !holds(); <-time.After(50 * time.Millisecond) {
		require.NoError(d, ctx.Err(), "waiting until %s", what)
	}
}

// runUntil stops a loop once a condition holds, and returns the result of Run, which may have failed earlier.
func (d *deployment) runUntil(w *worker, what string, holds func() bool) error {
	d.Helper()
	d.poll(what, func() bool {
		select {
		case <-w.done:
			return true
		default:
			return holds()
		}
	})
	w.cancel()
	return w.wait()
}

// finish lets a loop restore all partitions and commit all of its input, unless it fails.
func (d *deployment) finish(w *worker) error {
	d.Helper()
	return d.runUntil(w, "the loop has finished", func() bool { return d.hasFinished(w) })
}

func (d *deployment) hasFinished(w *worker) bool {
	d.Helper()
	partitions := w.Status().Partitions
	for _, p := range partitions {
		hasRestoreBegun := p.Table != nil // a partition is listed a moment earlier
		if !hasRestoreBegun || p.Table.Restoring {
			return false
		}
	}
	return len(partitions) == d.partitions && d.hasNoLag()
}

func (d *deployment) hasNoLag() bool {
	d.Helper()
	committed := d.groupOffsets()
	for index, end := range d.listed(d.admin().ListEndOffsets, d.Topic) {
		if at, _ := committed.Lookup(d.Topic, index); at.At != end.Offset {
			return false
		}
	}
	return true
}

func (d *deployment) groupOffsets() kadm.OffsetResponses {
	d.Helper()
	offsets, err := d.admin().FetchOffsets(kadm.RequireStable(d.Ctx()), d.group)
	if !errors.Is(err, kerr.GroupIDNotFound) {
		require.NoError(d, err)
	}
	return offsets
}

func (d *deployment) listed(list func(context.Context, ...string) (kadm.ListedOffsets, error), topic string) map[int32]kadm.ListedOffset {
	d.Helper()
	offsets, err := list(d.Ctx(), topic)
	require.NoError(d, err)
	require.NoError(d, offsets.Error())
	return offsets[topic]
}

// apply feeds records to a new process, which must commit them and leave the right totals.
func (d *deployment) apply(texts ...string) {
	d.Helper()
	d.feed(texts...)
	require.NoError(d, d.finish(d.launch()))
	require.Equal(d, d.want, d.totals())
}

func (d *deployment) committedIn(topic string) []*kgo.Record {
	d.Helper()
	records, err := readback.Committed(d.Ctx(), d.Kafka.Opts(), topic)
	require.NoError(d, err)
	return records
}

// totals reads the changelog with another client.
func (d *deployment) totals() map[string]int {
	d.Helper()
	totals := make(map[string]int)
	for _, r := range d.committedIn(d.changelog) {
		if r.Value == nil {
			delete(totals, string(r.Key))
			continue
		}
		n, err := strconv.Atoi(string(r.Value))
		require.NoError(d, err)
		totals[string(r.Key)] = n
	}
	return totals
}

// moveOffset does what kafka-consumer-groups does, which erases the metadata.
func (d *deployment) moveOffset(partition int32, to int64) {
	d.Helper()
	var offsets kadm.Offsets
	offsets.Add(kadm.Offset{Topic: d.Topic, Partition: partition, At: to, LeaderEpoch: -1})
	require.NoError(d, d.admin().CommitAllOffsets(d.Ctx(), d.group, offsets))
}

func (d *deployment) moveOffsetsBy(records int64) {
	d.Helper()
	for index, o := range d.groupOffsets()[d.Topic] {
		d.moveOffset(index, o.At+records)
	}
}

// setConfigs takes configs of the changelog such as "segment.ms=100", and returns when the broker has them.
func (d *deployment) setConfigs(configs ...string) {
	d.Helper()
	for _, config := range configs {
		name, value, _ := strings.Cut(config, "=")
		d.configure(d.changelog, name, value)
		d.poll("the broker has "+config, func() bool {
			described, err := d.admin().DescribeTopicConfigs(d.Ctx(), d.changelog)
			require.NoError(d, err)
			for _, c := range described[0].Configs {
				if c.Key == name {
					return c.MaybeValue() == value
				}
			}
			return false
		})
	}
}

func (d *deployment) recreateChangelog() {
	d.Helper()
	_, err := d.admin().DeleteTopic(d.Ctx(), d.changelog)
	require.NoError(d, err)
	d.awaitPartitions(d.changelog, 0)
	d.createChangelog()
}

func (d *deployment) awaitPartitions(topic string, n int) {
	d.Helper()
	d.poll("the broker knows of the change to "+topic, func() bool {
		topics, err := d.admin().ListTopics(d.Ctx(), topic)
		require.NoError(d, err)
		return len(topics[topic].Partitions) == n
	})
}

// What an error tells an operator to do.
const (
	adviceReset   = "reset this partition's offset"
	adviceRebuild = "run the loop with a new group and a new changelog"
)

var advisedReset = regexp.MustCompile(`restoring partition (\d+) .*` + adviceReset + ` to (\d+)`)

// followAdvice restarts the loop and does what its errors say, until it runs. Each error must give the same advice, and
// the totals must then be exact, also after another restart.
func (d *deployment) followAdvice(advice string) {
	d.Helper()
	err := d.finish(d.launch())
	require.Error(d, err, "the mistake was not noticed")
	for failures := 1; err != nil; failures++ {
		require.ErrorIs(d, err, state.ErrMismatch)
		require.ErrorContains(d, err, advice)
		if advice == adviceReset {
			require.LessOrEqual(d, failures, d.partitions, "the advice has not helped: %v", err)
			d.resetAsIn(err.Error())
		} else {
			require.Equal(d, 1, failures, "the advice has not helped: %v", err)
			d.group += "-2"
			d.changelog += "-2"
			d.createChangelog()
		}
		err = d.finish(d.launch())
	}
	require.Equal(d, d.want, d.totals())
	d.apply(everyKey...)
}

func (d *deployment) resetAsIn(text string) {
	d.Helper()
	match := advisedReset.FindStringSubmatch(text)
	require.NotNil(d, match, text)
	partition, err := strconv.Atoi(match[1])
	require.NoError(d, err)
	offset, err := strconv.ParseInt(match[2], 10, 64)
	require.NoError(d, err)
	d.moveOffset(int32(partition), offset)
}
