package state_test

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(kafkatest.Main(m)) }

// kit has a topic, and writes to it past the network of its views.
type kit struct {
	*testkit.Kit

	cluster *txntest.Cluster // nil outside a bubble
	writer  *kgo.Client
	log     testkit.Log
}

func newKit(k *testkit.Kit) *kit {
	return &kit{Kit: k, writer: k.Kgo(kgo.RecordPartitioner(kgo.ManualPartitioner()))}
}

// inBubble runs a test with a simulated clock, on a topic of two partitions.
func inBubble(t *testing.T, test func(*kit), configs ...string) {
	t.Helper()
	withCleaner(t, time.Second, test, configs...)
}

// withCleaner is inBubble with another interval of compaction.
func withCleaner(t *testing.T, interval time.Duration, test func(*kit), configs ...string) {
	t.Helper()
	cleaner := kfake.BrokerConfigs(map[string]string{"log.cleaner.backoff.ms": strconv.FormatInt(interval.Milliseconds(), 10)})
	bubble.WithKit(t, func(base *testkit.Kit, cluster *txntest.Cluster) {
		k := newKit(base)
		k.cluster = cluster
		k.createTopic(configs...)
		test(k)
	}, txntest.NumBrokers(2), txntest.KfakeOpts(cleaner))
}

func (k *kit) admin() *kadm.Client { return kadm.NewClient(k.writer) }

// createTopic takes configs such as "cleanup.policy=compact".
func (k *kit) createTopic(configs ...string) {
	k.Helper()
	byName := make(map[string]*string)
	for _, config := range configs {
		name, value, _ := strings.Cut(config, "=")
		byName[name] = &value
	}
	_, err := k.admin().CreateTopic(k.Ctx(), 2, 1, byName, k.Topic)
	require.NoError(k, err)
	k.writer.PurgeTopicsFromClient(k.Topic)
}

// record reads "key=value", or "key" for a tombstone.
func (k *kit) record(partition int32, text string) *kgo.Record {
	key, value, hasValue := strings.Cut(text, "=")
	r := &kgo.Record{Topic: k.Topic, Partition: partition, Key: []byte(key)}
	if hasValue {
		r.Value = []byte(value)
	}
	return r
}

func (k *kit) write(partition int32, texts ...string) {
	k.Helper()
	k.writeWith(k.writer, partition, texts)
}

func (k *kit) writeWith(cl *kgo.Client, partition int32, texts []string) {
	k.Helper()
	var records []*kgo.Record
	for _, text := range texts {
		records = append(records, k.record(partition, text))
	}
	require.NoError(k, cl.ProduceSync(k.Ctx(), records...).FirstErr())
}

// begin writes records in a transaction, whose ID is the topic and a suffix.
func (k *kit) begin(suffix string, partition int32, texts ...string) (end func(kgo.TransactionEndTry)) {
	k.Helper()
	cl := k.Kgo(kgo.TransactionalID(k.Topic+suffix), kgo.TransactionTimeout(5*time.Minute), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	require.NoError(k, cl.BeginTransaction())
	k.writeWith(cl, partition, texts)
	return func(commit kgo.TransactionEndTry) { require.NoError(k, cl.EndTransaction(k.Ctx(), commit)) }
}

type view = state.View[[]byte]

func (k *kit) newView(opts ...kgo.Opt) *view {
	k.Helper()
	v, err := state.NewView(k.Client(kgo.WithLogger(&k.log)), k.Topic, state.Bytes(), opts...)
	require.NoError(k, err)
	return v
}

// run starts a view, which must not fail.
func (k *kit) run(v interface{ Run(context.Context) error }) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- v.Run(ctx) }()
	stop = sync.OnceFunc(func() {
		cancel()
		require.NoError(k, <-result)
	})
	k.Cleanup(stop)
	return stop
}

// loadedView returns a running view that has loaded.
func (k *kit) loadedView() *view {
	k.Helper()
	v := k.newView()
	k.run(v)
	require.NoError(k, v.Sync(k.Ctx()))
	return v
}

// requireContents checks Range, Get and Status.
func (k *kit) requireContents(v *view, want ...string) {
	k.Helper()
	var got []string
	require.NoError(k, v.Range(k.Ctx(), func(key, value []byte) bool {
		got = append(got, string(key)+"="+string(value))
		again, ok, err := v.Get(k.Ctx(), key)
		require.NoError(k, err)
		require.True(k, ok)
		require.Equal(k, value, again)
		return true
	}))
	require.ElementsMatch(k, want, got)
	st := v.Status()
	require.Equal(k, len(want), st.Keys)
	require.EqualValues(k, len(strings.Join(want, ""))-len(want), st.Bytes)
}

// warningsIn returns what views and tables have logged, without the lines of loops and clients.
func warningsIn(log *testkit.Log) string {
	var lines []string
	for _, e := range log.Entries() {
		isOfView := strings.HasPrefix(e.Message, "the view")
		isOfTable := strings.Contains(e.Line, "changelog")
		if isOfView || isOfTable {
			lines = append(lines, e.Line)
		}
	}
	return strings.Join(lines, "\n")
}
