package ktxnotel_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/plugin/kotel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/propagation"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
	"go.uber.org/goleak"

	"github.com/ktxn/ktxn/internal/testkit/kafkatest"
	"github.com/ktxn/ktxn/internal/testkit/readback"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/plugin/ktxnotel"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(kafkatest.Main(m)) }

// setup is a kind of cluster and a kind of group.
type setup struct {
	name         string
	kafka, share bool
}

var (
	consumerGroup = setup{name: "consumer group"}
	shareGroup    = setup{name: "share group", share: true}
	embedded      = []setup{consumerGroup, shareGroup}
	everywhere    = []setup{consumerGroup, shareGroup, {name: "kafka, consumer group", kafka: true}, {name: "kafka, share group", kafka: true, share: true}}
)

func on(t *testing.T, setups []setup, test func(*kit)) {
	t.Helper()
	for _, s := range setups {
		t.Run(s.name, func(t *testing.T) {
			if s.kafka {
				test(newKit(t, s))
				return
			}
			synctest.Test(t, func(t *testing.T) { test(newKit(t, s)) })
		})
	}
}

// kit is a cluster, and an OpenTelemetry SDK that keeps what it gets. The input is a sequence of numbers.
type kit struct {
	*testing.T
	setup

	cluster                 *txntest.Cluster // nil on Kafka
	opts                    []kgo.Opt
	group, in, out, letters string

	spans   *tracetest.SpanRecorder
	tracers *sdktrace.TracerProvider
	reader  *sdkmetric.ManualReader
	meters  *sdkmetric.MeterProvider
	kotel   *kotel.Tracer
	plugin  *ktxnotel.Plugin

	traces []trace.TraceID // of the input, by number
}

func newKit(t *testing.T, s setup) *kit {
	t.Helper()
	k := &kit{T: t, setup: s, group: kafkatest.UniqueID(t), spans: tracetest.NewSpanRecorder(), reader: sdkmetric.NewManualReader()}
	if s.kafka {
		if s.share {
			kafkatest.Needs(t, kafkatest.ShareGroups)
		}
		c := kafkatest.Shared(t, kafkatest.Latest())
		k.opts, k.in, k.out, k.letters = c.Opts(), kafkatest.Topic(t, c, 2), kafkatest.Topic(t, c, 1), kafkatest.Topic(t, c, 1)
	} else {
		k.in, k.out, k.letters = "in", "out", "letters"
		k.cluster = txntest.NewCluster(t, txntest.InMemory(), txntest.NumBrokers(1), txntest.SeedTopics(2, k.in), txntest.SeedTopics(1, k.out, k.letters))
		k.opts = k.cluster.Opts()
	}
	k.tracers, k.meters = sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(k.spans)), sdkmetric.NewMeterProvider(sdkmetric.WithReader(k.reader))
	k.kotel = kotel.NewTracer(kotel.TracerProvider(k.tracers), kotel.TracerPropagator(propagation.TraceContext{}))
	k.plugin = ktxnotel.New(ktxnotel.TracerProvider(k.tracers), ktxnotel.MeterProvider(k.meters))
	if s.share {
		nc := k.client()
		require.NoError(t, shareconsumer.CreateClaimLog(t.Context(), nc, "claims-"+k.in, nil))
		require.NoError(t, shareconsumer.SetGroupConfig(t.Context(), nc, k.group, map[string]string{
			"share.auto.offset.reset": "earliest", "share.isolation.level": "read_committed",
		}))
	}
	return k
}

func (k *kit) client(hooks ...kgo.Hook) *netclient.Client {
	k.Helper()
	nc, err := netclient.New(append(slices.Clip(k.opts), netclient.WithHooks(hooks...))...)
	require.NoError(k, err)
	k.Cleanup(nc.Close)
	return nc
}

// produce writes the next n numbers in a transaction, each in a trace of its own.
func (k *kit) produce(n int) {
	k.Helper()
	cl, err := kgo.NewClient(append(slices.Clip(k.opts),
		kgo.WithHooks(k.kotel), kgo.TransactionalID("upstream-"+k.in), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(k, err)
	defer cl.Close()
	var recs []*kgo.Record
	for i := len(k.traces); len(recs) < n; i++ {
		recs = append(recs, &kgo.Record{Topic: k.in, Partition: int32(i % 2), Value: []byte(strconv.Itoa(i))})
	}
	require.NoError(k, cl.BeginTransaction())
	require.NoError(k, cl.ProduceSync(k.Context(), recs...).FirstErr())
	require.NoError(k, cl.EndTransaction(k.Context(), kgo.TryCommit))
	for _, r := range recs {
		k.traces = append(k.traces, trace.SpanContextFromContext(r.Context).TraceID())
	}
}

func number(r *kgo.Record) int {
	n, _ := strconv.Atoi(string(r.Value))
	return n
}

func (k *kit) source(opts ...kgo.Opt) txnloop.Source {
	if k.share {
		return txnloop.ShareGroup(k.group, []string{k.in}, shareconsumer.ClaimLog("claims-"+k.in))
	}
	return txnloop.ConsumerGroup(k.group, []string{k.in}, opts...)
}

var errBad = errors.New("the record does not parse")

// mirror writes each number to the output, with the headers of its record, and rejects the number 1.
func (k *kit) mirror(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	if number(r) == 1 {
		tx.Reject(r, errBad)
	} else {
		tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: r.Value, Headers: r.Headers}, nil)
	}
	return nil
}

func (k *kit) loop(nc *netclient.Client, in txnloop.Source, handle txnloop.Handler, opts ...txnloop.Opt) *txnloop.Loop {
	k.Helper()
	loop, err := txnloop.New(nc, in, handle, append(opts, txnloop.DeadLetters(k.letters))...)
	require.NoError(k, err)
	return loop
}

// finish runs the loop until all input is processed, and then calls check before it stops.
func (k *kit) finish(loop *txnloop.Loop, check func()) {
	k.Helper()
	ctx, stop := context.WithCancel(k.Context())
	ended := make(chan error, 1)
	go func() { ended <- loop.Run(ctx) }()
	defer func() {
		stop()
		require.NoError(k, <-ended)
	}()
	k.eventually("all records are processed", func() bool {
		return loop.Stats().Records >= int64(len(k.traces)) && len(k.results()) == len(k.traces)
	})
	if check != nil {
		check()
	}
}

// results returns the committed output and dead letters.
func (k *kit) results() (all []*kgo.Record) {
	k.Helper()
	for _, topic := range []string{k.out, k.letters} {
		recs, err := readback.Visible(k.Context(), k.opts, topic)
		require.NoError(k, err)
		all = append(all, recs...)
	}
	return all
}

func (k *kit) eventually(what string, holds func() bool) {
	k.Helper()
	for began := time.Now(); !holds(); <-time.After(100 * time.Millisecond) {
		require.Less(k, time.Since(began), 2*time.Minute, what)
	}
}

// span is an ended span.
type span struct{ sdktrace.ReadOnlySpan }

func (s span) attr(key string) string { return attrOf(s.Attributes(), key) }

func attrOf(attrs []attribute.KeyValue, key string) string {
	set := attribute.NewSet(attrs...)
	if v, ok := set.Value(attribute.Key(key)); ok {
		return v.String()
	}
	return ""
}

func (s span) outcome() string { return s.attr("ktxn.transaction.outcome") }

// transactions returns the plugin's spans, in the order of their ends.
func (k *kit) transactions() (spans []span) {
	for _, s := range k.spans.Ended() {
		if s.InstrumentationScope().Name == "github.com/ktxn/ktxn/plugin/ktxnotel" {
			spans = append(spans, span{s})
		}
	}
	return spans
}

// ended waits until every span has ended, and returns them by ID.
func (k *kit) ended() map[trace.SpanID]span {
	k.Helper()
	k.eventually("all spans have ended", func() bool { return len(k.spans.Ended()) == len(k.spans.Started()) })
	byID := make(map[trace.SpanID]span)
	for _, s := range k.spans.Ended() {
		byID[s.SpanContext().SpanID()] = span{s}
	}
	return byID
}
