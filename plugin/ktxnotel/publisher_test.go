package ktxnotel_test

import (
	"context"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.opentelemetry.io/otel/trace"

	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txntest"
)

func (k *kit) publisher(hooks ...kgo.Hook) *publisher.Publisher {
	k.Helper()
	pub, err := publisher.New(k.client(hooks...), "checkout")
	require.NoError(k, err)
	k.Cleanup(func() { assert.NoError(k, pub.Close(context.Background())) })
	require.NoError(k, pub.Initialize(k.Context()))
	return pub
}

// numbered returns n records for the output, whose values are their indexes.
func (k *kit) numbered(n int) (records []*kgo.Record) {
	for i := range n {
		records = append(records, &kgo.Record{Topic: k.out, Value: []byte(strconv.Itoa(i))})
	}
	return records
}

// committedNumbers returns the committed records that numbered has created.
func (k *kit) committedNumbers() []*kgo.Record {
	return slices.DeleteFunc(k.results(), func(r *kgo.Record) bool { return len(r.Value) == 0 })
}

// publishInTwoAttempts publishes each record in a call and a trace of its own, and returns the callers' spans. The
// calls share a transaction whose batch the broker rejects, and are then committed in two halves.
func (k *kit) publishInTwoAttempts(pub *publisher.Publisher, records []*kgo.Record) (callers []trace.SpanContext) {
	k.Helper()
	require.NoError(k, pub.Publish(k.Context(), &kgo.Record{Topic: k.out})) // or the calls would wait for metadata, outside the queue

	// Calls form a group only while the publisher runs as many transactions as it may.
	const maxRunning = 4
	k.cluster.Inject(txntest.Fault{
		Key: kmsg.EndTxn.Int16(), Node: txntest.AnyNode, Times: maxRunning, Action: txntest.Delay, Delay: 100 * time.Millisecond,
	})
	var calls sync.WaitGroup
	for range maxRunning {
		calls.Go(func() { assert.NoError(k, pub.Publish(k.Context(), &kgo.Record{Topic: k.out})) })
		synctest.Wait()
	}
	time.Sleep(50 * time.Millisecond) // the bubble's clock; those calls now wait for their commits

	rejection := k.cluster.Inject(txntest.Fault{
		Key: kmsg.Produce.Int16(), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.InvalidRecord.Code,
	})
	for _, r := range records {
		ctx, caller := k.tracers.Tracer("test").Start(k.Context(), "request")
		callers = append(callers, caller.SpanContext())
		calls.Go(func() {
			defer caller.End()
			assert.NoError(k, pub.Publish(ctx, r))
		})
	}
	calls.Wait()
	require.Equal(k, 1, rejection.Hits())
	time.Sleep(time.Second) // the bubble's clock; the abort runs in the background
	return callers
}

// children returns the ended spans that have this parent.
func (k *kit) children(parent trace.SpanContext) (ids []trace.SpanID) {
	for id, s := range k.ended() {
		if s.Parent().Equal(parent) {
			ids = append(ids, id)
		}
	}
	return ids
}

func TestPublisherHasThePoolsMetrics(t *testing.T) {
	withCluster(t, func(k *kit) {
		require.NoError(k, k.publisher(k.plugin).Publish(k.Context(), k.numbered(2)...))
		got := k.collect()
		require.Subset(k, values(got["ktxn.transactions"]), map[string]float64{"outcome=committed": 1})
		require.Subset(k, values(got["ktxn.pool.sessions"]), map[string]float64{"pool=checkout,state=idle": 32})
		require.Equal(k, map[string]float64{"pool=checkout": 0}, values(got["ktxn.pool.waiters"]))
		require.Equal(k, map[string]float64{"pool=checkout": 0}, values(got["ktxn.pool.fenced"]))
		require.Contains(k, got, "ktxn.commit.duration")
	})
}

func TestPublishedRecordsStayInTheirCallersTraces(t *testing.T) {
	withCluster(t, func(k *kit) {
		callers := k.publishInTwoAttempts(k.publisher(k.plugin, k.kotel), k.numbered(6))

		outcomes := make(map[trace.SpanID]string) // of the transaction that links to a record's span
		for _, txn := range k.transactions() {
			require.False(k, txn.Parent().IsValid(), "a transaction belongs to no caller's trace")
			for _, linked := range txn.linked() {
				outcomes[linked.SpanID()] = txn.outcome()
			}
		}
		committed := k.committedNumbers()
		require.Len(k, committed, len(callers))
		for _, r := range committed {
			caller := callers[number(r)]
			attempts := k.children(caller)
			require.Len(k, attempts, 2, "each attempt has a span directly under the caller's")
			sent := spanInHeader(r)
			require.Equal(k, caller.TraceID(), sent.TraceID())
			require.Contains(k, attempts, sent.SpanID())
			require.Equal(k, "committed", outcomes[sent.SpanID()])
		}
	})
}

// headerAppender adds a header each time. kotel alone would hide an accumulation, because it replaces its header.
type headerAppender struct{}

func (headerAppender) OnProduceRecordBuffered(r *kgo.Record) {
	r.Headers = append(r.Headers, kgo.RecordHeader{Key: "appended"})
}

func headerKeys(r *kgo.Record) (keys []string) {
	for _, h := range r.Headers {
		keys = append(keys, h.Key)
	}
	return keys
}

func TestRepeatedAttemptsAddHeadersOnceAndOnlyToCopies(t *testing.T) {
	for name, pairs := range map[string][]string{
		"without a trace":    {"tenant", "a"},
		"with another trace": {"tenant", "a", "traceparent", otherParent},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(k *kit) {
				records := k.numbered(6)
				for _, r := range records {
					r.Headers = slices.Grow(headers(pairs...), 1)
				}
				callers := k.publishInTwoAttempts(k.publisher(k.plugin, k.kotel, headerAppender{}), records)

				committed := k.committedNumbers()
				require.Len(k, committed, len(records))
				for _, r := range committed {
					require.Equal(k, []string{"tenant", "traceparent", "appended"}, headerKeys(r))
					require.Equal(k, callers[number(r)].TraceID(), spanInHeader(r).TraceID())
				}
				for _, r := range records {
					require.Nil(k, r.Context)
					require.Equal(k, headers(pairs...), r.Headers)
					spare := r.Headers[len(r.Headers):cap(r.Headers)]
					require.Zero(k, spare[0], "no hook appends to the caller's array")
				}
			})
		})
	}
}
