package ktxnotel

import (
	"context"
	"fmt"
	"sync"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/ktxn/ktxn/metrics"
)

// instrument is a metric of ktxn. One of histogram and observable is set.
type instrument struct {
	labels     []string
	histogram  metric.Float64Histogram
	observable metric.Float64Observable
}

// newCollector returns a collector that reports to meter.
func newCollector(meter metric.Meter) *metrics.Collector {
	byName := make(map[string]instrument)
	var observables []metric.Observable
	for _, d := range metrics.Descs() {
		in, err := newInstrument(meter, d)
		if err != nil {
			otel.Handle(fmt.Errorf("ktxnotel: creating the instrument %s: %w", d.Name, err))
			continue
		}
		if byName[d.Name] = in; in.observable != nil {
			observables = append(observables, in.observable)
		}
	}
	cache := optionCache{bySeries: make(map[string][]metric.RecordOption)}
	c := metrics.New(func(s metrics.Sample) {
		if in := byName[s.Name]; in.histogram != nil {
			in.histogram.Record(context.Background(), s.Value, cache.get(in, s)...)
		}
	})
	_, err := meter.RegisterCallback(func(_ context.Context, o metric.Observer) error {
		for _, s := range c.Gather() {
			if in := byName[s.Name]; in.observable != nil {
				o.ObserveFloat64(in.observable, s.Value, in.attributes(s))
			}
		}
		return nil
	}, observables...)
	if err != nil {
		otel.Handle(fmt.Errorf("ktxnotel: registering the instruments: %w", err))
	}
	return c
}

// optionCache holds the attributes of the histograms' series. Building them allocates, and a concurrent
// loop makes an observation for each record.
type optionCache struct {
	mu       sync.Mutex
	bySeries map[string][]metric.RecordOption
}

// maxCachedSeries bounds the cache of a process that keeps starting new groups.
const maxCachedSeries = 2000

func (c *optionCache) get(in instrument, s metrics.Sample) []metric.RecordOption {
	key := append(make([]byte, 0, 512), s.Name...)
	for _, label := range s.Labels {
		key = append(append(key, 0xff), label...) // labels are UTF-8, which has no such byte
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	opts, ok := c.bySeries[string(key)]
	if !ok {
		if len(c.bySeries) == maxCachedSeries {
			clear(c.bySeries)
		}
		opts = []metric.RecordOption{in.attributes(s)}
		c.bySeries[string(key)] = opts
	}
	return opts
}

// newInstrument sets neither field for a kind that a later release of ktxn has added.
func newInstrument(meter metric.Meter, d metrics.Desc) (in instrument, err error) {
	in.labels = d.Labels
	help, unit := metric.WithDescription(d.Help), metric.WithUnit(d.Unit)
	switch d.Kind {
	case metrics.Counter:
		in.observable, err = meter.Float64ObservableCounter(d.Name, help, unit)
	case metrics.Gauge:
		in.observable, err = meter.Float64ObservableGauge(d.Name, help, unit)
	case metrics.Histogram:
		in.histogram, err = meter.Float64Histogram(d.Name, help, unit, metric.WithExplicitBucketBoundaries(d.Buckets...))
	}
	return in, err
}

func (in instrument) attributes(s metrics.Sample) metric.MeasurementOption {
	attrs := make([]attribute.KeyValue, len(in.labels))
	for i, label := range in.labels {
		attrs[i] = attribute.String(label, s.Labels[i])
	}
	return metric.WithAttributes(attrs...)
}
