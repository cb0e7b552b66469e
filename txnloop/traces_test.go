package txnloop_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnsession"
)

type traceKey struct{}

func traceOf(ctx context.Context) string {
	trace, _ := ctx.Value(traceKey{}).(string)
	return trace
}

// tracer works as kotel does. A fetched record starts a trace that is named after its value and how
// often it was fetched, unless it has one. A produced record gets its trace in the header "h".
type tracer struct {
	open atomic.Int64 // spans

	mu      sync.Mutex
	fetches map[string]int
	inTxn   []txnsession.TxnRecord
}

func newTracer() *tracer { return &tracer{fetches: make(map[string]int)} }

func firstTrace(r *kgo.Record) string { return string(r.Value) + "#1" }

func (t *tracer) OnFetchRecordBuffered(r *kgo.Record) {
	t.open.Add(1)
	if r.Context != nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.fetches[string(r.Value)]++
	// Only the values may reach the handler and the output.
	ctx, cancel := context.WithCancelCause(context.Background())
	cancel(errBad)
	r.Context = context.WithValue(ctx, traceKey{}, fmt.Sprintf("%s#%d", r.Value, t.fetches[string(r.Value)]))
}

func (t *tracer) OnFetchRecordUnbuffered(*kgo.Record, bool)    { t.open.Add(-1) }
func (t *tracer) OnProduceRecordUnbuffered(*kgo.Record, error) { t.open.Add(-1) }

func (t *tracer) OnProduceRecordBuffered(r *kgo.Record) {
	t.open.Add(1)
	trace := []byte(traceOf(r.Context))
	if i := slices.IndexFunc(r.Headers, isTraceHeader); i >= 0 {
		r.Headers[i].Value = trace
	} else {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: "h", Value: trace})
	}
}

func (t *tracer) OnTxnRecord(_ *txnsession.Session, r txnsession.TxnRecord) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.inTxn = append(t.inTxn, r)
}

func isTraceHeader(h kgo.RecordHeader) bool { return h.Key == "h" }

// requireTraced stops the process, and checks that the output and the dead letters are in the traces
// of their input, and that all spans have ended.
func (p *process) requireTraced(t *tracer, want func(*kgo.Record) string) {
	k := p.k
	k.Helper()
	require.NoError(k, p.stop())
	for _, r := range slices.Concat(k.records(k.out), k.records(k.letters)) {
		require.Equal(k, want(r), string(r.Headers[slices.IndexFunc(r.Headers, isTraceHeader)].Value), "in %s", r.Topic)
	}
	k.eventually("all spans have ended", func() bool { return t.open.Load() == 0 })
}

func TestOutputAndDeadLettersAreInTheTraceOfTheirInput(t *testing.T) {
	for name, concurrency := range map[string]int{"Each": 1, "Concurrency": 4} {
		t.Run(name, func(t *testing.T) {
			on(t, embedded, 1, func(k *kit) {
				k.produce(10)
				var hasFailed atomic.Bool
				handle := func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
					assert.Equal(k, firstTrace(recs[0]), traceOf(ctx))
					switch n := number(recs[0]); {
					case n == 2:
						tx.Reject(recs[0], errBad)
						return nil
					case n == 5 && !hasFailed.Swap(true):
						return txnloop.Retriable(errBad)
					}
					return k.failing(oneOf(7))(ctx, tx, recs)
				}
				if concurrency == 1 {
					handle = oneByOne(handle)
				}
				tr := newTracer()
				p := k.processWith(tr).run(k.source(), handle, txnloop.Concurrency(concurrency), txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(2*time.Second))
				k.finished(2, 7)
				p.requireTraced(tr, firstTrace)
			})
		})
	}
}

func TestRecordsOfAnAbortedTransactionStayInTheirTraces(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(5)
		tr := newTracer()
		p := k.processWith(tr)
		rejected := p.inject(kmsg.EndTxn, faultnet.Answer, 1, kerr.TransactionAbortable.Code)
		p.run(k.source(), oneByOne(k.mirror))
		k.finished()
		require.Equal(k, 1, rejected.Hits())
		require.NotEmpty(k, p.failed("commit"))
		p.requireTraced(tr, firstTrace)
	})
}

func TestDroppedRecordsAreDeadLetteredInTheirTraces(t *testing.T) {
	on(t, []setup{withClaims}, 1, func(k *kit) {
		k.storeBaseline()
		k.produce(3)
		dropped := k.drop(3)
		tr := newTracer()
		k.processWith(tr).run(k.source(), k.mirror, txnloop.DeadLetters(k.letters))
		k.finished(dropped...)
		for _, r := range k.records(k.letters) {
			require.Contains(k, r.Headers, kgo.RecordHeader{Key: "h", Value: []byte(firstTrace(r))})
		}
		k.eventually("all spans have ended", func() bool { return tr.open.Load() == 0 })
	})
}

func TestRecordsThatShareHeadersKeepTheirTraces(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(10)
		full, spare := []kgo.RecordHeader{{Key: "h", Value: []byte("shared")}}, make([]kgo.RecordHeader, 0, 1)
		tr := newTracer()
		p := k.processWith(tr).run(k.source(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			tx.Produce(ctx, &kgo.Record{Topic: k.out, Value: r.Value, Headers: [][]kgo.RecordHeader{full, spare}[number(r)%2]}, nil)
			return nil
		}))
		k.finished()
		p.requireTraced(tr, firstTrace)
		require.Equal(k, "shared", string(full[0].Value))
		require.Zero(k, spare[:1][0])
	})
}

func TestBatchHandlerPassesTheRecordsContext(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(10)
		tr := newTracer()
		p := k.processWith(tr).run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			assert.Empty(k, traceOf(ctx))
			for _, r := range recs {
				if r.Topic = k.out; number(r)%2 == 0 {
					tx.Produce(ctx, r, nil)
				} else {
					tx.Produce(r.Context, &kgo.Record{Topic: k.out, Value: r.Value}, nil)
				}
			}
			return nil
		})
		k.finished()
		p.requireTraced(tr, firstTrace)
	})
}

func TestReusedOutputRecordJoinsTheTraceOfEachCall(t *testing.T) {
	ownTrace := context.WithValue(context.Background(), traceKey{}, "own")
	for name, c := range map[string]struct {
		reused *kgo.Record
		want   func(*kgo.Record) string
	}{
		"without a context":     {&kgo.Record{}, firstTrace},
		"unless it has its own": {&kgo.Record{Context: ownTrace}, func(*kgo.Record) string { return "own" }},
	} {
		t.Run(name, func(t *testing.T) {
			on(t, []setup{cooperative}, 1, func(k *kit) {
				tr := newTracer()
				written := make(chan struct{}, 1)
				p := k.processWith(tr).run(k.source(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
					c.reused.Topic = k.out
					c.reused.Value = r.Value
					tx.Produce(ctx, c.reused, func(*kgo.Record, error) { written <- struct{}{} })
					return nil
				}))
				for range 3 {
					k.produce(1)
					<-written
				}
				k.finished()
				p.requireTraced(tr, c.want)
			})
		})
	}
}

func TestRecordsContextKeepsTheCallsDeadlineAndValues(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(1)
		type runKey struct{}
		ctx, stop := context.WithCancel(context.WithValue(context.WithValue(k.Context(), runKey{}, "run"), traceKey{}, "of Run"))
		defer stop()
		calls := 0
		p := k.processWith(newTracer()).create(k.source(), txnloop.Each(func(ctx context.Context, _ *txnloop.Tx, r *kgo.Record) error {
			defer stop()
			calls++
			assert.Equal(k, "run", ctx.Value(runKey{}))
			assert.Equal(k, firstTrace(r), traceOf(ctx))
			assert.NoError(k, ctx.Err())
			deadline, _ := ctx.Deadline()
			child, cancel := context.WithCancel(ctx)
			defer cancel()
			<-child.Done()
			assert.WithinDuration(k, deadline, time.Now(), 0) // the bubble's clock
			assert.ErrorIs(k, context.Cause(ctx), context.DeadlineExceeded)
			return nil
		}), txnloop.HandlerTimeout(time.Second))
		require.NoError(k, p.Run(ctx))
		require.Positive(k, calls)
	})
}

func TestWrapperAroundEachKeepsItsSpan(t *testing.T) {
	on(t, []setup{cooperative}, 1, func(k *kit) {
		k.produce(4)
		tr := newTracer()
		p := k.processWith(tr).run(k.source(), func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			return oneByOne(k.mirror)(context.WithValue(ctx, traceKey{}, traceOf(ctx)+" wrapped"), tx, recs)
		}, txnloop.Concurrency(2))
		k.finished()
		p.requireTraced(tr, func(r *kgo.Record) string { return firstTrace(r) + " wrapped" })
	})
}

func TestHookLearnsTheRecordsOfTransactions(t *testing.T) {
	on(t, embedded, 1, func(k *kit) {
		k.produce(2)
		tr := newTracer()
		p := k.processWith(tr).run(k.source(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			if number(r) == 1 {
				tx.Reject(r, errBad)
				return nil
			}
			return k.mirror(ctx, tx, []*kgo.Record{r})
		}), txnloop.DeadLetters(k.letters))
		k.finished(1)
		require.NoError(k, p.stop())
		var got []string
		for _, r := range tr.inTxn {
			if r.Topic != k.claimLog() {
				got = append(got, fmt.Sprintf("%s %s/%d/%d %s", r.Group, r.Topic, r.Partition, r.Offset, traceOf(r.Context)))
			}
		}
		require.ElementsMatch(k, []string{k.group + " in/0/0 0#1", k.group + " in/0/1 1#1", " out/0/0 0#1", " letters/0/0 1#1"}, got)
	})
}

// While one member works on record 0, the other one finishes what a share group delivers behind it. The
// record for the probe is then fetched outside the group.
func TestProbeIsInTheTraceOfItsRecord(t *testing.T) {
	on(t, []setup{cooperative, withClaims}, 1, func(k *kit) {
		if k.share {
			k.config(map[string]string{"share.partition.max.record.locks": "100"})
		}
		k.produce(1)
		var calls callLog
		tr := newTracer()
		p := k.processWith(tr).run(k.source(), calls.wrap(oneByOne(func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
			assert.True(k, strings.HasPrefix(traceOf(ctx), string(recs[0].Value)+"#"))
			if number(recs[0]) == 0 {
				k.pass(5 * time.Second)
			}
			return k.failing(oneOf(0))(ctx, tx, recs)
		})), txnloop.Members(2), txnloop.DeadLetters(k.letters), txnloop.ProbeAhead(), txnloop.RetryFor(10*time.Second))
		k.pass(3 * time.Second)
		k.produce(110)
		k.finished(0)
		require.NoError(k, p.stop())
		require.NotEmpty(k, calls.probed())
		k.eventually("all spans have ended", func() bool { return tr.open.Load() == 0 })
	})
}
