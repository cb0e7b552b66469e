// Package ktxnprom exports ktxn's metrics to Prometheus. Register it as a hook of the netclient:
//
//	registry := prometheus.NewRegistry()
//	nc, err := netclient.New(kgo.SeedBrokers(brokers...), netclient.WithHooks(ktxnprom.New(registry)))
//
// For traces, or for metrics in OpenTelemetry, use [github.com/ktxn/ktxn/plugin/ktxnotel]. For metrics of
// connections and bytes, add franz-go's kprom, which can use the same registry.
//
// The hook covers every session, pool, publisher, share consumer, loop, view, sink and relay of the
// netclient. The [metrics reference] lists the metrics. The module also includes [alert rules] and a
// [Grafana dashboard].
//
// [metrics reference]: https://github.com/ktxn/ktxn/blob/main/docs/reference/metrics.md
// [alert rules]: https://github.com/ktxn/ktxn/blob/main/plugin/ktxnprom/alerts.yml
// [Grafana dashboard]: https://github.com/ktxn/ktxn/blob/main/plugin/ktxnprom/dashboard.json
package ktxnprom

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ktxn/ktxn/metrics"
)

// Metrics is a hook for netclient.WithHooks. Create one with New. It may be given to any number of
// netclients, whose metrics it adds up.
type Metrics struct {
	*metrics.Collector

	err error
}

// New registers the metrics with reg, or with prometheus.DefaultRegisterer if reg is nil. If New has
// already done so, it returns the same Metrics again. To keep netclients apart, give each a
// prometheus.WrapRegistererWith that has the same label with a different value.
//
// New does not panic. If reg has other metrics with the same names, it logs that to slog.Default and
// returns a hook that exports nothing; see [Metrics.Err].
func New(reg prometheus.Registerer) *Metrics {
	if reg == nil {
		reg = prometheus.DefaultRegisterer
	}
	e := newExporter()
	err := reg.Register(e)
	if registered, ok := errors.AsType[prometheus.AlreadyRegisteredError](err); ok {
		if existing, ok := registered.ExistingCollector.(*exporter); ok {
			return existing.hook
		}
	}
	if err != nil {
		e.hook.err = fmt.Errorf("ktxnprom: no metrics are exported; use another registry, or the same label names for every netclient: %w", err)
		slog.Error(e.hook.err.Error())
	}
	return e.hook
}

// Err returns why New could not register the metrics, or nil.
func (m *Metrics) Err() error { return m.err }

// exporter is a prometheus.Collector. Its maps are keyed by metrics.Desc.Name, and never change.
type exporter struct {
	hook       *Metrics
	gathered   map[string]gathered
	histograms map[string]*prometheus.HistogramVec
}

// gathered is a counter or a gauge.
type gathered struct {
	desc *prometheus.Desc
	kind prometheus.ValueType
}

func newExporter() *exporter {
	e := &exporter{gathered: make(map[string]gathered), histograms: make(map[string]*prometheus.HistogramVec)}
	e.hook = &Metrics{Collector: metrics.New(e.observe)}
	for _, d := range metrics.Descs() {
		name := strings.ReplaceAll(d.Name, ".", "_") + unitSuffixes[d.Unit]
		switch d.Kind {
		case metrics.Counter:
			e.gathered[d.Name] = gathered{prometheus.NewDesc(name+"_total", d.Help, d.Labels, nil), prometheus.CounterValue}
		case metrics.Gauge:
			e.gathered[d.Name] = gathered{prometheus.NewDesc(name, d.Help, d.Labels, nil), prometheus.GaugeValue}
		case metrics.Histogram:
			e.histograms[d.Name] = prometheus.NewHistogramVec(prometheus.HistogramOpts{Name: name, Help: d.Help, Buckets: d.Buckets}, d.Labels)
			if len(d.Labels) == 0 {
				e.histograms[d.Name].WithLabelValues() // creates the series, so that rate sees the first observation
			}
		}
	}
	return e
}

// unitSuffixes yields the same names as OpenTelemetry's Prometheus exporter.
var unitSuffixes = map[string]string{"s": "_seconds", "By": "_bytes"}

func (e *exporter) observe(s metrics.Sample) {
	if vec := e.histograms[s.Name]; vec != nil {
		if h, err := vec.GetMetricWithLabelValues(s.Labels...); err == nil {
			h.Observe(s.Value)
		}
	}
}

func (e *exporter) Describe(descs chan<- *prometheus.Desc) {
	for _, g := range e.gathered {
		descs <- g.desc
	}
	for _, vec := range e.histograms {
		vec.Describe(descs)
	}
}

func (e *exporter) Collect(out chan<- prometheus.Metric) {
	for _, s := range e.hook.Gather() {
		g, ok := e.gathered[s.Name]
		if !ok {
			continue
		}
		m, err := prometheus.NewConstMetric(g.desc, g.kind, s.Value, s.Labels...)
		if err != nil {
			m = prometheus.NewInvalidMetric(g.desc, err)
		}
		out <- m
	}
	for _, vec := range e.histograms {
		vec.Collect(out)
	}
}
