package writer_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/txn/writer"
	"github.com/ktxn/ktxn/txnsession"
)

type (
	requestKey struct{}
	spansKey   struct{}
)

// addSpan derives r's context as a tracer does, and counts the spans in it.
func addSpan(r *kgo.Record) {
	spans, _ := r.Context.Value(spansKey{}).(int)
	r.Context = context.WithValue(r.Context, spansKey{}, spans+1)
}

type (
	spanWhenBuffered    struct{}
	spanWhenPartitioned struct{}
	spanWhenUnbuffered  struct{}
	txnRecordObserver   struct{}
)

func (spanWhenBuffered) OnProduceRecordBuffered(r *kgo.Record)                  { addSpan(r) }
func (spanWhenPartitioned) OnProduceRecordPartitioned(r *kgo.Record, _ int32)   { addSpan(r) }
func (spanWhenUnbuffered) OnProduceRecordUnbuffered(r *kgo.Record, _ error)     { addSpan(r) }
func (txnRecordObserver) OnTxnRecord(*txnsession.Session, txnsession.TxnRecord) {}

func withHook(hook kgo.Hook) option {
	return func(r *rig, _ *writer.Options) { r.cluster.hooks = append(r.cluster.hooks, hook) }
}

// serve commits record with a context that has the request's number.
func (r *rig) serve(request int, record *kgo.Record) {
	r.begin()
	r.src.Produce(context.WithValue(bg, requestKey{}, request), record, nil, true)
	r.commit()
}

func TestReusedRecordGetsTheContextOfItsNewCall(t *testing.T) {
	type observer struct {
		hook  kgo.Hook
		spans any
	}
	each(t, map[string]observer{
		"buffered":    {spanWhenBuffered{}, 1},
		"partitioned": {spanWhenPartitioned{}, 1},
		"unbuffered":  {spanWhenUnbuffered{}, 1},
		"transaction": {txnRecordObserver{}, nil},
	}, func(t *testing.T, o observer) {
		r := newRig(t, withHook(o.hook))
		record := rec(0, "a")
		for request := range 3 {
			r.serve(request, record)
			require.Equal(t, request, record.Context.Value(requestKey{}))
			require.Equal(t, o.spans, record.Context.Value(spansKey{}))
		}
	})
}

func TestContextThatTheProgramHasChosenIsKept(t *testing.T) {
	each(t, map[string]func(used *kgo.Record) *kgo.Record{
		"set": func(used *kgo.Record) *kgo.Record {
			used.Context = context.WithValue(bg, requestKey{}, 1)
			return used
		},
		"derived from the supplied one": func(used *kgo.Record) *kgo.Record {
			addSpan(used)
			return used
		},
		"taken from another record": func(used *kgo.Record) *kgo.Record {
			return &kgo.Record{Topic: "t", Context: used.Context}
		},
	}, func(t *testing.T, choose func(*kgo.Record) *kgo.Record) {
		r := newRig(t, withHook(spanWhenBuffered{}), withHook(spanWhenPartitioned{}), withHook(spanWhenUnbuffered{}))
		record := rec(0, "a")
		r.serve(1, record)
		record = choose(record)
		r.serve(2, record)
		r.serve(3, record)
		require.Equal(t, 1, record.Context.Value(requestKey{}))
	})
}

func TestRetryWithTheRecordsContextDoesNotLengthenIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, withHook(txnRecordObserver{}))
		record := rec(0, "a")
		r.serve(1, record)
		first := record.Context
		r.begin()
		r.src.Produce(first, record, nil, true)
		r.commit()
		require.Same(t, first, record.Context)
	})
}

// span is a hook's own kind of context.
type span struct{ context.Context }

// spanEnder expects its span in the record when it ends it.
type spanEnder struct{ ended *int }

func (spanEnder) OnProduceRecordBuffered(r *kgo.Record) { r.Context = &span{r.Context} }

func (h spanEnder) OnProduceRecordUnbuffered(r *kgo.Record, _ error) {
	if _, ok := r.Context.(*span); ok {
		*h.ended++
	}
}

func TestHookFindsTheContextThatItHasSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ended := 0
		r := newRig(t, withHook(spanEnder{&ended}))
		record := rec(0, "a")
		r.serve(1, record)
		r.serve(2, record)
		require.Equal(t, 2, ended)
		require.Equal(t, 2, record.Context.Value(requestKey{}))
	})
}

func TestRecordGetsTheCallsOwnContextWithoutHooks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		record := rec(0, "a")
		r.begin()
		r.src.Produce(t.Context(), record, nil, true)
		r.commit()
		require.Same(t, t.Context(), record.Context)
	})
}
