package ktxnotel_test

import (
	"context"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/plugin/kotel"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

// spanInHeader returns the span that a reader of the record continues.
func spanInHeader(r *kgo.Record) trace.SpanContext {
	return trace.SpanContextFromContext(propagation.TraceContext{}.Extract(context.Background(), kotel.NewRecordCarrier(r)))
}

// ancestry returns the names of a span and its ancestors, from the root.
func ancestry(spans map[trace.SpanID]span, id trace.SpanID) (names []string) {
	for s, ok := spans[id]; ok; s, ok = spans[s.Parent().SpanID()] {
		names = slices.Insert(names, 0, s.Name())
	}
	return names
}

func TestOneTraceRunsFromInputToOutputAndDeadLetter(t *testing.T) {
	on(t, everywhere, func(k *kit) {
		k.produce(6)
		k.finish(k.loop(k.client(k.plugin, k.kotel), k.source(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			_, hasDeadline := ctx.Deadline()
			assert.True(k, hasDeadline)
			ctx, span := k.tracers.Tracer("test").Start(ctx, "handle")
			defer span.End()
			return k.mirror(ctx, tx, r)
		}), txnloop.Members(2)), nil)

		spans := k.ended()
		linked := make(map[trace.SpanID]bool)
		var input []string
		for _, txn := range k.transactions() {
			if txn.outcome() != "committed" || txn.attr("messaging.operation.type") == "" { // the latter has only offsets
				continue
			}
			require.Equal(k, "transaction "+k.in, txn.Name())
			require.Equal(k, trace.SpanKindClient, txn.SpanKind())
			require.Equal(k, "kafka", txn.attr("messaging.system"))
			require.Equal(k, "settle", txn.attr("messaging.operation.type"))
			require.Equal(k, k.group, txn.attr("messaging.consumer.group.name"))
			require.Equal(k, k.in, txn.attr("messaging.destination.name"))
			before := len(input)
			for _, l := range txn.Links() {
				linked[l.SpanContext.SpanID()] = true
				if attrOf(l.Attributes, "messaging.operation.type") == "receive" {
					n := slices.Index(k.traces, l.SpanContext.TraceID())
					require.Equal(k, k.in+" receive", spans[l.SpanContext.SpanID()].Name())
					require.Equal(k, strconv.Itoa(n%2), attrOf(l.Attributes, "messaging.destination.partition.id"))
					require.Equal(k, strconv.Itoa(n/2), attrOf(l.Attributes, "messaging.kafka.offset"))
					input = append(input, strconv.Itoa(n))
				}
			}
			require.Equal(k, strconv.Itoa(len(input)-before), txn.attr("messaging.batch.message_count"))
		}
		require.ElementsMatch(k, []string{"0", "1", "2", "3", "4", "5"}, input)

		for _, r := range k.results() {
			want := []string{k.in + " publish", k.in + " receive", "handle", k.out + " publish"}
			if number(r) == 1 {
				want = []string{k.in + " publish", k.in + " receive", k.letters + " publish"}
			}
			published := spanInHeader(r)
			require.Equal(k, k.traces[number(r)], published.TraceID())
			require.Equal(k, want, ancestry(spans, published.SpanID()))
			require.True(k, linked[published.SpanID()])
		}
		for _, s := range spans {
			if s.Name() == k.in+" receive" {
				require.Contains(k, k.traces, s.SpanContext().TraceID(), "a marker has no span")
			}
		}
	})
}

// The first commit is aborted, one call fails once, and one record fails until it is given up.
func TestEverySpanEndsWhenThingsFail(t *testing.T) {
	for _, concurrency := range []int{1, 4} {
		on(t, embedded, func(k *kit) {
			k.produce(10)
			k.cluster.Inject(txntest.Fault{Key: int16(kmsg.EndTxn), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.TransactionAbortable.Code})
			var hasFailed atomic.Bool
			k.finish(k.loop(k.client(k.plugin, k.kotel), k.source(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
				_ = k.mirror(ctx, tx, r)
				if number(r) == 4 || number(r) == 5 && !hasFailed.Swap(true) {
					return errBad
				}
				return nil
			}), txnloop.Concurrency(concurrency), txnloop.ProbeAhead(), txnloop.RetryFor(2*time.Second)), nil)
			k.ended()
			for _, r := range k.results() {
				require.Equal(k, k.traces[number(r)], spanInHeader(r).TraceID())
			}
			aborted := k.transactions()[0]
			require.Equal(k, "aborted", aborted.outcome())
			require.Equal(k, codes.Error, aborted.Status().Code)
			require.Equal(k, "TRANSACTION_ABORTABLE", aborted.attr("error.type"))
			require.NotEmpty(k, aborted.Links())
		})
	}
}

func TestEverySpanEndsWhenPartitionsAreLost(t *testing.T) {
	on(t, []setup{consumerGroup}, func(k *kit) {
		k.produce(40)
		var expelled *txntest.Injection
		k.finish(k.loop(k.client(k.plugin, k.kotel), k.source(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if expelled == nil {
				expelled = k.cluster.Inject(txntest.Fault{Key: int16(kmsg.Heartbeat), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.UnknownMemberID.Code})
				<-ctx.Done()
			}
			return k.mirror(ctx, tx, r)
		}), txnloop.MaxRecords(5)), nil)
		require.Equal(k, 1, expelled.Hits())
		k.ended()
		for _, r := range k.results() {
			require.Equal(k, k.traces[number(r)], spanInHeader(r).TraceID())
		}
	})
}

func TestEachOutputOfARecordCarriesItsOwnSpan(t *testing.T) {
	on(t, embedded, func(k *kit) {
		k.produce(2)
		ctx, stop := context.WithCancel(k.Context())
		defer stop()
		require.NoError(k, k.loop(k.client(k.kotel), k.source(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			for range 3 {
				tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: r.Value, Headers: r.Headers}, nil)
			}
			stop()
			return nil
		})).Run(ctx))
		k.eventually("the output is visible", func() bool { return len(k.results()) >= 3 })
		spans := k.ended()
		for _, r := range k.results() {
			require.Equal(k, strconv.FormatInt(r.Offset, 10), spans[spanInHeader(r).SpanID()].attr("messaging.kafka.message.offset"))
		}
	})
}
