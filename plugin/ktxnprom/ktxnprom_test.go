package ktxnprom_test

import (
	"context"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/plugin/kprom"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/metrics"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/outbox"
	"github.com/ktxn/ktxn/plugin/ktxnprom"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func withCluster(t *testing.T, test func(*testing.T, *txntest.Cluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		test(t, txntest.NewCluster(t, txntest.InMemory(), txntest.SeedTopics(1, "orders")))
	})
}

func newClient(t *testing.T, cluster *txntest.Cluster, hooks ...kgo.Hook) *netclient.Client {
	t.Helper()
	nc, err := cluster.NewClient(netclient.WithHooks(hooks...))
	require.NoError(t, err)
	t.Cleanup(nc.Close)
	return nc
}

// commitOne commits a record with a pool that stays open.
func commitOne(t *testing.T, nc *netclient.Client, prefix string) {
	t.Helper()
	pool, err := txnsession.NewPool(nc, prefix, 1)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, pool.Close(context.Background())) })
	require.NoError(t, pool.Initialize(t.Context()))
	require.NoError(t, pool.Do(t.Context(), func(ctx context.Context, s *txnsession.Session) error {
		p, err := producer.For(s)
		require.NoError(t, err)
		return p.ProduceSync(ctx, &kgo.Record{Topic: "orders"}).FirstErr()
	}))
}

// scrape returns the value of each series, or the count of a histogram, by a key such as "name{a=b}".
func scrape(t *testing.T, reg prometheus.Gatherer) map[string]float64 {
	t.Helper()
	families, err := reg.Gather()
	require.NoError(t, err)
	values := make(map[string]float64)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			var labels []string
			for _, l := range m.GetLabel() {
				labels = append(labels, l.GetName()+"="+l.GetValue())
			}
			values[f.GetName()+"{"+strings.Join(labels, ",")+"}"] = m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
		}
	}
	return values
}

func TestNetclientsShareARegistry(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster *txntest.Cluster) {
		reg := prometheus.NewPedanticRegistry()
		first, second := ktxnprom.New(reg), ktxnprom.New(reg)
		require.Same(t, first, second)
		require.NoError(t, second.Err())
		require.Subset(t, scrape(t, reg), map[string]float64{"ktxn_transactions_total{outcome=committed}": 0, "ktxn_commit_duration_seconds{}": 0})

		commitOne(t, newClient(t, cluster, first, kprom.NewMetrics("kgo", kprom.Registry(reg))), "a")
		commitOne(t, newClient(t, cluster, second), "not UTF-8: \xff")
		got := scrape(t, reg)
		require.Subset(t, got, map[string]float64{
			"ktxn_transactions_total{outcome=committed}": 2, "ktxn_commit_duration_seconds{}": 2,
			"ktxn_pool_sessions{pool=a,state=idle}": 1, "ktxn_pool_sessions{pool=not UTF-8: \uFFFD,state=idle}": 1,
		})
		connected, err := testutil.GatherAndCount(reg, "kgo_connects_total")
		require.NoError(t, err)
		require.Positive(t, connected, "kprom counts the connections, to whichever brokers")
	})
}

func TestLabelKeepsNetclientsApart(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster *txntest.Cluster) {
		reg := prometheus.NewPedanticRegistry()
		of := func(name string) *ktxnprom.Metrics {
			return ktxnprom.New(prometheus.WrapRegistererWith(prometheus.Labels{"cluster": name}, reg))
		}
		east, west := of("east"), of("west")
		require.NoError(t, west.Err())
		require.Same(t, east, of("east"))
		commitOne(t, newClient(t, cluster, east), "a")
		require.Subset(t, scrape(t, reg), map[string]float64{
			"ktxn_transactions_total{cluster=east,outcome=committed}": 1, "ktxn_transactions_total{cluster=west,outcome=committed}": 0,
		})
	})
}

func TestNilMeansTheDefaultRegistry(t *testing.T) {
	require.NoError(t, ktxnprom.New(nil).Err())
	require.Contains(t, scrape(t, prometheus.DefaultGatherer), "ktxn_fences_total{}")
}

func TestConflictIsAnErrorAndTheHookIsHarmless(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster *txntest.Cluster) {
		reg := prometheus.NewRegistry()
		reg.MustRegister(prometheus.NewCounter(prometheus.CounterOpts{Name: "ktxn_fences_total", Help: "Somebody else's."}))
		m := ktxnprom.New(reg)
		require.ErrorContains(t, m.Err(), "ktxn_fences_total")
		commitOne(t, newClient(t, cluster, m), "a")
		require.Len(t, scrape(t, reg), 1)
	})
}

// The test also keeps the manual and the alert rules in line with what is exported.
func TestEveryMetricIsExportedUnderAConventionalName(t *testing.T) {
	withCluster(t, func(t *testing.T, cluster *txntest.Cluster) {
		reg := prometheus.NewPedanticRegistry()
		m := ktxnprom.New(reg)
		nc := newClient(t, cluster, m)
		commitOne(t, nc, "a")
		m.OnSinkStart("worker", "archive")
		m.OnRelayStart(new(outbox.Relay))
		pub, err := publisher.New(nc, "checkout", publisher.Sessions(1))
		require.NoError(t, err)
		defer pub.Close(t.Context())
		require.NoError(t, pub.Initialize(t.Context()))
		require.NoError(t, pub.Publish(t.Context()))
		view, err := state.NewView(nc, "orders", state.Bytes())
		require.NoError(t, err)
		table := state.NewTable("totals", state.Bytes())
		require.NoError(t, table.CreateChangelog(t.Context(), nc, "orders"))
		loop, err := txnloop.New(nc, txnloop.ConsumerGroup("billing", []string{"orders"}), func(context.Context, *txnloop.Tx, []*kgo.Record) error { return nil }, table.Opt())
		require.NoError(t, err)
		var running sync.WaitGroup
		t.Cleanup(running.Wait)
		running.Go(func() { assert.NoError(t, loop.Run(t.Context())) })
		running.Go(func() { assert.NoError(t, view.Run(t.Context())) })
		time.Sleep(time.Minute) // the bubble's clock

		problems, err := testutil.GatherAndLint(reg)
		require.NoError(t, err)
		require.Empty(t, problems)
		families, err := reg.Gather()
		require.NoError(t, err)
		// These need a database, so e2e/databases/boxtest checks that they are exported.
		names := []string{"ktxn_relay_backlog_rows", "ktxn_relay_oldest_row_age_seconds", "ktxn_relay_failed_rows"}
		names = append(names, "ktxn_loop_postponed", "ktxn_publisher_stalled") // they exist only while a partition waits
		var signatures []string
		for _, f := range families {
			names = append(names, f.GetName())
			signature := f.GetName()
			for _, l := range f.GetMetric()[0].GetLabel() {
				signature += " " + l.GetName()
			}
			signatures = append(signatures, signature)
		}
		require.Len(t, names, len(metrics.Descs()))
		require.Subset(t, names, namesIn(t, "alerts.yml"))
		require.Subset(t, names, namesIn(t, "dashboard.json"))
		require.Subset(t, signatures, namesAndLabels)
		require.ElementsMatch(t, names, namesIn(t, "../../docs/reference/metrics.md"))
		require.Subset(t, names, namesIn(t, "../../docs/operations.md"))
		require.Subset(t, names, namesIn(t, "../../docs/runbooks.md"))
	})
}

func namesIn(t *testing.T, path string) []string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	names := regexp.MustCompile(`\bktxn_\w+`).FindAllString(strings.ReplaceAll(string(text), "_bucket", ""), -1)
	require.NotEmpty(t, names)
	return slices.Compact(slices.Sorted(slices.Values(names)))
}
