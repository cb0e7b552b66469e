package ktxnotel_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/plugin/kotel"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/ktxn/ktxn/metrics"
	"github.com/ktxn/ktxn/plugin/ktxnotel"
	"github.com/ktxn/ktxn/txnloop"
)

// collect returns the metrics by name.
func (k *kit) collect() map[string]metricdata.Metrics {
	k.Helper()
	var all metricdata.ResourceMetrics
	require.NoError(k, k.reader.Collect(k.Context(), &all))
	byName := make(map[string]metricdata.Metrics)
	for _, scope := range all.ScopeMetrics {
		for _, m := range scope.Metrics {
			byName[m.Name] = m
		}
	}
	return byName
}

// values returns the series of a counter or gauge by their attributes.
func values(m metricdata.Metrics) map[string]float64 {
	counter, _ := m.Data.(metricdata.Sum[float64])
	gauge, _ := m.Data.(metricdata.Gauge[float64])
	byAttrs := make(map[string]float64)
	for _, p := range append(counter.DataPoints, gauge.DataPoints...) {
		byAttrs[p.Attributes.Encoded(attribute.DefaultEncoder())] = p.Value
	}
	return byAttrs
}

func TestMetricsOfALoop(t *testing.T) {
	on(t, embedded, func(k *kit) {
		k.produce(6)
		loop := k.loop(k.client(k.plugin, kotel.NewMeter(kotel.MeterProvider(k.meters))), k.source(), txnloop.Each(k.mirror))
		k.finish(loop, func() {
			got, group := k.collect(), "group="+k.group
			require.Equal(k, map[string]float64{group: 6}, values(got["ktxn.records"]))
			require.Equal(k, map[string]float64{group: 1}, values(got["ktxn.dead_letters"]))
			require.Equal(k, map[string]float64{group: 1}, values(got["ktxn.loop.ready"]))
			require.Equal(k, map[string]float64{group: 5}, values(got["ktxn.output_records"]))
			require.Equal(k, map[string]float64{group + ",topic=" + k.in: 0}, values(got["ktxn.oldest_record.age"]))
			calls := got["ktxn.handler.duration"].Data.(metricdata.Histogram[float64]).DataPoints[0]
			require.Equal(k, group, calls.Attributes.Encoded(attribute.DefaultEncoder()))
			require.Positive(k, values(got["ktxn.transactions"])["outcome=committed"])
			require.Contains(k, got, "messaging.kafka.fetch_records.count")
			require.Contains(k, got, "messaging.kafka.produce_records.count")

			for _, s := range k.plugin.Gather() {
				require.Contains(k, got, s.Name)
			}
			for _, d := range metrics.Descs() {
				m, ok := got[d.Name]
				isLoopsHistogram := d.Kind == metrics.Histogram && !strings.HasPrefix(d.Name, "ktxn.publisher.")
				if !ok && !isLoopsHistogram {
					continue
				}
				require.Equal(k, d.Unit, m.Unit)
				require.Equal(k, d.Help, m.Description)
				switch d.Kind {
				case metrics.Counter:
					require.True(k, m.Data.(metricdata.Sum[float64]).IsMonotonic)
				case metrics.Gauge:
					require.IsType(k, metricdata.Gauge[float64]{}, m.Data)
				case metrics.Histogram:
					point := m.Data.(metricdata.Histogram[float64]).DataPoints[0]
					require.Equal(k, d.Buckets, point.Bounds)
					require.Positive(k, point.Count)
				}
			}
		})
	})
}

func TestMetricsOfAPublisher(t *testing.T) {
	withCluster(t, func(k *kit) {
		pub := k.publisher(k.plugin)
		require.NoError(k, pub.Publish(k.Context(), k.numbered(2)...))
		got := k.collect()
		const committed = "publisher=checkout,result=committed"
		require.Subset(k, values(got["ktxn.publisher.calls"]), map[string]float64{committed: 1})
		require.Equal(k, map[string]float64{"publisher=checkout": 1}, values(got["ktxn.publisher.transactions"]))
		durations := got["ktxn.publisher.call.duration"].Data.(metricdata.Histogram[float64]).DataPoints
		require.Len(k, durations, 1)
		require.Equal(k, committed, durations[0].Attributes.Encoded(attribute.DefaultEncoder()))
	})
}

func TestGlobalProvidersAreTheDefault(t *testing.T) {
	withCluster(t, func(k *kit) {
		otel.SetTracerProvider(k.tracers)
		otel.SetMeterProvider(k.meters)
		s := k.session(k.client(ktxnotel.New(nil, ktxnotel.TracerProvider(nil))), "id")
		require.NoError(k, s.Begin(k.Context()))
		k.write(s, k.out)
		require.NoError(k, s.Commit(k.Context()))
		require.Len(k, k.transactions(), 1)
		require.Contains(k, k.collect(), "ktxn.commit.duration")
	})
}
