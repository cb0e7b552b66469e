package metrics_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/metrics"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(kafkatest.Main(m)) }

// kit is a cluster in a synctest bubble, with a netclient that has a collector and another that has none.
type kit struct {
	*testing.T

	cluster   *txntest.Cluster
	collector *metrics.Collector
	nc, other *netclient.Client

	mu       sync.Mutex
	observed []metrics.Sample
}

func inBubble(t *testing.T, test func(*kit), opts ...txntest.Opt) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		k := &kit{T: t}
		k.cluster = txntest.NewCluster(t, append([]txntest.Opt{
			txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(2, "in"), txntest.SeedTopics(1, "out", "letters"),
		}, opts...)...)
		k.collector = metrics.New(func(s metrics.Sample) {
			k.mu.Lock()
			defer k.mu.Unlock()
			k.observed = append(k.observed, s)
		})
		k.nc, k.other = k.client(netclient.WithHooks(k.collector)), k.client()
		test(k)
	})
}

func (k *kit) client(opts ...kgo.Opt) *netclient.Client {
	k.Helper()
	nc, err := k.cluster.NewClient(opts...)
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	return nc
}

// values has series by their name without "ktxn.", followed by their labels.
type values map[string]float64

// gather also checks each sample against its description.
func (k *kit) gather() values {
	k.Helper()
	descs, all := metrics.Descs(), make(values)
	for _, s := range k.collector.Gather() {
		i := slices.IndexFunc(descs, func(d metrics.Desc) bool { return d.Name == s.Name })
		require.GreaterOrEqual(k, i, 0, s.Name)
		require.Len(k, s.Labels, len(descs[i].Labels), s.Name)
		key := strings.Join(append([]string{strings.TrimPrefix(s.Name, "ktxn.")}, s.Labels...), " ")
		require.NotContains(k, all, key)
		all[key] = s.Value
	}
	return all
}

func (k *kit) requireValues(want values) {
	k.Helper()
	all, got := k.gather(), make(values)
	for key := range want {
		if value, ok := all[key]; ok {
			got[key] = value
		}
	}
	require.Equal(k, want, got)
}

// keysWith returns the series whose key contains text.
func (k *kit) keysWith(text string) (keys []string) {
	k.Helper()
	for key := range k.gather() {
		if strings.Contains(key, text) {
			keys = append(keys, key)
		}
	}
	return keys
}

func (k *kit) session(nc *netclient.Client, id string) *txnsession.Session {
	k.Helper()
	s, err := txnsession.New(nc, id, txnsession.TransactionTimeout(10*time.Minute))
	require.NoError(k, err)
	k.Cleanup(func() { _ = s.Close(context.Background()) })
	require.NoError(k, s.Initialize(k.Context()))
	return s
}

// write begins a transaction and writes a record.
func (k *kit) write(s *txnsession.Session) {
	k.Helper()
	require.NoError(k, s.Begin(k.Context()))
	p, err := producer.For(s)
	require.NoError(k, err)
	require.NoError(k, p.ProduceSync(k.Context(), &kgo.Record{Topic: "out"}).FirstErr())
}

func (k *kit) input(partition int32, texts ...string) {
	k.Helper()
	cl, err := kgo.NewClient(append(k.cluster.Opts(), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(k, err)
	defer cl.Close()
	for _, text := range texts {
		require.NoError(k, cl.ProduceSync(k.Context(), &kgo.Record{Topic: "in", Partition: partition, Value: []byte(text)}).FirstErr())
	}
}

func (k *kit) setUpShareGroup() {
	k.Helper()
	require.NoError(k, shareconsumer.SetGroupConfig(k.Context(), k.other, "g", map[string]string{
		"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
	}))
}

func (k *kit) inject(key kmsg.Key, action txntest.Action, times int, code int16) *txntest.Injection {
	return k.cluster.Inject(txntest.Fault{Key: int16(key), Node: txntest.AnyNode, Action: action, Times: times, Code: code})
}

// start runs a loop or sink until stop is called or the test ends.
func (k *kit) start(run func(context.Context) error) (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- run(ctx) }()
	stop = sync.OnceValue(func() error {
		cancel()
		return <-result
	})
	k.Cleanup(func() { _ = stop() })
	return stop
}
