package state_test

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// The names that tests of tables use besides the input, which is the kit's topic.
const (
	changelog   = "log"
	output      = "out"
	deadLetters = "dead"
	group       = "g"
)

type table = state.Table[int]

func newTable(opts ...state.Opt) *table { return state.NewTable(changelog, state.JSON[int](), opts...) }

// withTable runs a test in a bubble, with all of the topics. The first compaction is an hour away, so that the test can
// check every record that was written to the changelog, including the superseded ones.
func withTable(t *testing.T, test func(*kit), opts ...state.Opt) {
	t.Helper()
	withTopics(t, time.Hour, test, opts...)
}

func withCompactedTable(t *testing.T, test func(*kit)) {
	t.Helper()
	withTopics(t, time.Second, test)
}

func withTopics(t *testing.T, cleanerInterval time.Duration, test func(*kit), opts ...state.Opt) {
	t.Helper()
	withCleaner(t, cleanerInterval, func(k *kit) {
		_, err := k.admin().CreateTopics(k.Ctx(), 1, 1, nil, output, deadLetters)
		require.NoError(k, err)
		require.NoError(k, newTable(opts...).CreateChangelog(k.Ctx(), k.Client(), k.Topic))
		test(k)
	})
}

// on returns a kit that writes to another topic.
func (k *kit) on(topic string) *kit {
	base := *k.Kit
	base.Topic = topic
	return &kit{Kit: &base, cluster: k.cluster, writer: k.writer}
}

type recordFunc = func(context.Context, *txnloop.Tx, *kgo.Record) error

// count adds 1 to the value of a record's key and produces "key=value", unless the record's value is "delete".
func count(t *table) recordFunc {
	return func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if string(r.Value) == "delete" {
			return t.Delete(tx, r)
		}
		n, _, err := t.Get(tx, r)
		if err != nil {
			return err
		}
		tx.Produce(ctx, &kgo.Record{Topic: output, Value: fmt.Appendf(nil, "%s=%d", r.Key, n+1)}, nil)
		return t.Set(tx, r, n+1)
	}
}

// worker is a running loop, as in a process of its own.
type worker struct {
	*txnloop.Loop

	k      *kit
	cancel func()
	wait   func() error
	done   chan struct{}
}

func (k *kit) source(opts ...kgo.Opt) txnloop.Source {
	return txnloop.ConsumerGroup(group, []string{k.Topic}, opts...)
}

// start runs a loop that counts.
func (k *kit) start(t *table, opts ...txnloop.Opt) *worker {
	k.Helper()
	return k.startLoop(k.source(), txnloop.Each(count(t)), append(opts, t.Opt())...)
}

func (k *kit) startLoop(src txnloop.Source, handle txnloop.Handler, opts ...txnloop.Opt) *worker {
	k.Helper()
	loop, err := txnloop.New(k.Client(kgo.WithLogger(&k.log)), src, handle, opts...)
	require.NoError(k, err)
	ctx, cancel := context.WithCancel(context.Background())
	result, done := make(chan error, 1), make(chan struct{})
	go func() {
		defer close(done)
		result <- loop.Run(ctx)
	}()
	w := &worker{loop, k, cancel, sync.OnceValue(func() error { return <-result }), done}
	k.Cleanup(func() {
		cancel()
		<-done
	})
	return w
}

func (w *worker) stop() {
	w.k.Helper()
	w.cancel()
	require.NoError(w.k, w.wait())
}

// failure waits for Run to end by itself.
func (w *worker) failure() error {
	w.k.Helper()
	select {
	case <-w.done:
	case <-w.k.Ctx().Done():
		require.FailNow(w.k, "the loop continues", "%+v", w.Status())
	}
	require.Error(w.k, w.wait())
	return w.wait()
}

// await waits for a condition, while the loop runs.
func (w *worker) await(what string, holds func() bool) {
	w.k.Helper()
	for began := time.Now(); !holds(); bubble.Pass(50 * time.Millisecond) {
		select {
		case <-w.done:
			require.FailNow(w.k, "the loop has ended", "waiting for %s: %v", what, w.wait())
		default:
			require.Less(w.k, time.Since(began), 3*time.Minute, "waiting for %s: %+v", what, w.Status())
		}
	}
}

// commits waits until the loop has committed a total number of records.
func (w *worker) commits(records int64) *worker {
	w.k.Helper()
	w.await(fmt.Sprint(records, " records"), func() bool { return w.Stats().Records >= records })
	return w
}

// tableOf returns the zero value for a partition that the loop does not have.
func (w *worker) tableOf(partition int32) txnloop.TableStatus {
	for _, p := range w.Status().Partitions {
		if p.Partition == partition && p.Table != nil {
			return *p.Table
		}
	}
	return txnloop.TableStatus{}
}

// restores waits until the loop has restored a number of partitions.
func (w *worker) restores(partitions int) *worker {
	w.k.Helper()
	w.await("the restores", func() bool {
		restored := 0
		for _, p := range w.Status().Partitions {
			if p.Table != nil && !p.Table.Restoring {
				restored++
			}
		}
		return restored == partitions
	})
	return w
}

// process writes records to partition 0, and has a new loop commit them.
func (k *kit) process(t *table, texts ...string) {
	k.Helper()
	k.write(0, texts...)
	k.start(t).commits(int64(len(texts))).stop()
}

func (k *kit) read(topic string) []*kgo.Record {
	k.Helper()
	records, err := k.cluster.ReadCommitted(k.Ctx(), topic)
	require.NoError(k, err)
	return records
}

func (k *kit) outputs() (values []string) {
	k.Helper()
	for _, r := range k.read(output) {
		values = append(values, string(r.Value))
	}
	return values
}

// logged returns the changelog's records as "partition:key=value", or "partition:key" for a tombstone.
func (k *kit) logged() (texts []string) {
	k.Helper()
	for _, r := range k.read(changelog) {
		text := strconv.Itoa(int(r.Partition)) + ":" + string(r.Key)
		if r.Value != nil {
			text += "=" + string(r.Value)
		}
		texts = append(texts, text)
	}
	return texts
}

// resetOffset does what kafka-consumer-groups does, which erases the metadata.
func (k *kit) resetOffset(partition int32, to int64) {
	k.Helper()
	var offsets kadm.Offsets
	offsets.Add(kadm.Offset{Topic: k.Topic, Partition: partition, At: to, LeaderEpoch: -1})
	require.NoError(k, k.admin().CommitAllOffsets(k.Ctx(), group, offsets))
}

func (k *kit) deleteRecords(topic string, before int64) {
	k.Helper()
	var offsets kadm.Offsets
	offsets.Add(kadm.Offset{Topic: topic, At: before})
	deleted, err := k.admin().DeleteRecords(k.Ctx(), offsets)
	require.NoError(k, err)
	require.NoError(k, deleted.Error())
}

func (k *kit) configure(topic, name, value string) {
	k.Helper()
	altered, err := k.admin().AlterTopicConfigs(k.Ctx(), []kadm.AlterConfig{{Name: name, Value: &value}}, topic)
	require.NoError(k, err)
	require.NoError(k, altered[0].Err)
}

// recreate replaces a topic with an empty one.
func (k *kit) recreate(topic string, configs ...string) {
	k.Helper()
	_, err := k.admin().DeleteTopic(k.Ctx(), topic)
	require.NoError(k, err)
	k.on(topic).createTopic(configs...)
}
