package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// loopKit is a cluster with an input topic and a dead-letter topic, of two partitions each.
type loopKit struct {
	*testkit.Kit

	embedded       *txntest.Cluster // nil on a real Kafka
	opts           []kgo.Opt
	cl             *kgo.Client
	adm            *kadm.Client
	input, letters string
	stranded       string // the group whose letters strand has stranded
}

func newEmbeddedLoopKit(t *testing.T, opts ...txntest.Opt) *loopKit {
	t.Helper()
	c := txntest.NewCluster(t, append(opts, txntest.NumBrokers(1), txntest.SeedTopics(2, "orders", "bad-orders"))...)
	k := &loopKit{Kit: testkit.New(t, c.ListenAddrs(), "orders"), embedded: c, opts: c.Opts(), input: "orders", letters: "bad-orders"}
	return k.connected()
}

func newKafkaLoopKit(t *testing.T, spec kafkatest.Spec) *loopKit {
	t.Helper()
	c := kafkatest.Shared(t, spec)
	k := &loopKit{Kit: testkit.On(t, c, 2), opts: c.Opts(), letters: kafkatest.Topic(t, c, 2)}
	k.input = k.Topic
	return k.connected()
}

func (k *loopKit) connected() *loopKit {
	k.Helper()
	k.cl = k.Kgo(append(k.opts, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.NoCompression()))...)
	k.adm = kadm.NewClient(k.cl)
	return k
}

// onEmbeddedAndKafka runs a test on both kinds of cluster.
func onEmbeddedAndKafka(t *testing.T, test func(t *testing.T, k *loopKit)) {
	t.Helper()
	t.Run("embedded", func(t *testing.T) { test(t, newEmbeddedLoopKit(t)) })
	t.Run("kafka", func(t *testing.T) { test(t, newKafkaLoopKit(t, kafkatest.Latest())) })
}

func (k *loopKit) ktxn(code int, args ...string) result {
	k.Helper()
	return invocation{seeds: k.Seeds}.expect(k.T, code, args...)
}

// replay runs dlq replay with --yes, and waits for its markers.
func (k *loopKit) replay(code int, flags ...string) (replayResult, string) {
	k.Helper()
	r := k.ktxn(code, append([]string{"dlq", "replay", k.letters, "-o", "json", "--yes"}, flags...)...)
	k.awaitMarkers(replayName(k.letters))
	rows := decodeLines[replayResult](k.T, r.stdout)
	require.Len(k, rows, 1)
	return rows[0], r.stderr
}

func (k *loopKit) awaitMarkers(topic string) {
	k.Helper()
	require.NoError(k, readback.AwaitMarkers(k.Ctx(), k.opts, topic))
}

func (k *loopKit) produce(records ...*kgo.Record) {
	k.Helper()
	require.NoError(k, k.cl.ProduceSync(k.Ctx(), records...).FirstErr())
}

// committed returns a topic's records by partition and offset.
func (k *loopKit) committed(topic string) []*kgo.Record {
	k.Helper()
	records, err := readback.Committed(k.Ctx(), k.opts, topic)
	require.NoError(k, err)
	return records
}

func (k *loopKit) createTopic(name string, configs map[string]*string) {
	k.Helper()
	testkit.CreateTopic(k, k.cl, name, 1, 1, configs)
}

// letter returns a dead letter for partition 0 of both topics. headers replace its error headers, as
// pairs of name and value.
func (k *loopKit) letter(value string, headers ...string) *kgo.Record {
	r := &kgo.Record{Topic: k.letters, Value: []byte(value)}
	all := append([]string{"topic", k.input, "partition", "0", "offset", "7", "exception.message", "no such customer"}, headers...)
	for i := 0; i < len(all); i += 2 {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: "__connect.errors." + all[i], Value: []byte(all[i+1])})
	}
	return r
}

// produceNumberedLetters writes dead letters with the values 0 to n-1, and returns those.
func (k *loopKit) produceNumberedLetters(n int) (values []string) {
	k.Helper()
	var letters []*kgo.Record
	for i := range n {
		values = append(values, strconv.Itoa(i))
		letters = append(letters, k.letter(values[i]))
	}
	k.produce(letters...)
	return values
}

// begin writes records in a transaction, and returns the function that ends it.
func (k *loopKit) begin(id string, records ...*kgo.Record) (end func(kgo.TransactionEndTry)) {
	k.Helper()
	cl := k.Kgo(kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Minute), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(k, cl.BeginTransaction())
	require.NoError(k, cl.ProduceSync(k.Ctx(), records...).FirstErr())
	return func(how kgo.TransactionEndTry) {
		k.Helper()
		require.NoError(k, cl.EndTransaction(k.Ctx(), how))
		k.awaitMarkers(records[0].Topic)
	}
}

// startLoop runs a loop that rejects the records whose value begins with "bad ", with the rest as the
// cause. stopAfter waits until it has committed n records, and stops it.
func (k *loopKit) startLoop(source txnloop.Source, opts ...txnloop.Opt) (loop *txnloop.Loop, stopAfter func(n int64)) {
	k.Helper()
	nc, err := netclient.New(append(k.opts, kgo.WithLogger(kgo.BasicLogger(k.Output(), kgo.LogLevelError, nil)))...)
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	loop, err = txnloop.New(nc, source, txnloop.Each(func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if cause, isBad := strings.CutPrefix(string(r.Value), "bad "); isBad {
			tx.Reject(r, errors.New(cause))
		}
		return nil
	}), append(opts, txnloop.DeadLetters(k.letters))...)
	require.NoError(k, err)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	var runErr error
	go func() {
		defer close(done)
		runErr = loop.Run(ctx)
	}()
	k.Cleanup(func() { cancel(); <-done })
	return loop, func(n int64) {
		k.Helper()
		k.awaitLoop(loop, n)
		cancel()
		<-done
		require.NoError(k, runErr)
		k.awaitMarkers(k.letters)
	}
}

func (k *loopKit) awaitLoop(loop *txnloop.Loop, records int64) {
	k.Helper()
	require.Eventually(k, func() bool { return loop.Stats().Records >= records }, 2*time.Minute, 10*time.Millisecond)
}

// runLoop has a consumer group process n records of the input.
func (k *loopKit) runLoop(n int64) {
	k.Helper()
	_, stopAfter := k.startLoop(txnloop.ConsumerGroup("billing-"+k.input, []string{k.input}))
	stopAfter(n)
}

func (k *loopKit) order(partition int32, key, value string) *kgo.Record {
	return &kgo.Record{Topic: k.input, Partition: partition, Key: []byte(key), Value: []byte(value)}
}

func headerTexts(r *kgo.Record) (texts []string) {
	for _, h := range r.Headers {
		texts = append(texts, fmt.Sprintf("%s=%s", h.Key, h.Value))
	}
	return texts
}

func (k *loopKit) replayedValues() []string {
	k.Helper()
	return testkit.Values(k.committed(k.input))
}

func (k *loopKit) topicNames() []string {
	k.Helper()
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(k.Ctx(), k.cl)
	require.NoError(k, err)
	var names []string
	for _, t := range resp.Topics {
		if !t.IsInternal {
			names = append(names, *t.Topic)
		}
	}
	slices.Sort(names)
	return names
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
