package txnlooptest_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txnloop/txnlooptest"
	"github.com/ktxn/ktxn/txnsession"
)

func TestCallReturnsOutputAndRejections(t *testing.T) {
	recs := input("a", "bad", "b")
	var promises []error
	result, err := txnlooptest.Call(t.Context(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
		if string(r.Value) == "bad" {
			tx.Reject(r, errBad)
			return nil
		}
		r.Topic, r.Value[0] = "out", r.Value[0]-'a'+'A'
		tx.Produce(ctx, r, func(_ *kgo.Record, err error) { promises = append(promises, err) })
		return nil
	}), recs...)
	require.NoError(t, err)
	require.Len(t, result.Output, 2)
	require.Equal(t, "AB", string(result.Output[0].Value)+string(result.Output[1].Value))
	require.Equal(t, []txnlooptest.Rejection{{Record: recs[1], Cause: errBad}}, result.Rejected)
	require.Equal(t, []error{nil, nil}, promises)
	require.Equal(t, input("a", "bad", "b"), recs, "the handler has changed copies")
}

func TestCallAndReplayFailImmediately(t *testing.T) {
	type run func(context.Context, txnloop.Handler, ...*kgo.Record) (txnlooptest.Result, error)
	for _, run := range []run{txnlooptest.Call, txnlooptest.Replay} {
		for want, handle := range map[string]txnloop.Handler{
			errBad.Error():  mirror,
			"call_test.go:": func(context.Context, *txnloop.Tx, []*kgo.Record) error { panic(errBad) },
			"nil pointer":   func(context.Context, *txnloop.Tx, []*kgo.Record) error { return (*txnloop.RecordError)(nil) },
			"set its Topic": func(ctx context.Context, tx *txnloop.Tx, recs []*kgo.Record) error {
				tx.Produce(ctx, recs[0], nil)
				return nil
			},
			"txnlooptest.Run": func(_ context.Context, tx *txnloop.Tx, _ []*kgo.Record) error {
				_, _ = tx.Enlist(nil, txnsession.PhaseWork)
				return nil
			},
			"needs a handler": nil,
		} {
			result, err := run(t.Context(), handle, input("a", "bad")...)
			require.ErrorContains(t, err, want)
			require.Zero(t, result)
		}
	}
}

func TestCallShowsWhetherAnErrorIsRetriable(t *testing.T) {
	for want, handle := range map[bool]txnloop.Handler{
		true:  txnloop.Each(func(context.Context, *txnloop.Tx, *kgo.Record) error { return txnloop.Retriable(errBad) }),
		false: func(context.Context, *txnloop.Tx, []*kgo.Record) error { panic(txnloop.Retriable(errBad)) },
	} {
		_, err := txnlooptest.Call(t.Context(), handle, input("a")...)
		require.ErrorIs(t, err, errBad)
		require.Equal(t, want, txnloop.IsRetriable(err))
	}
}

func TestCallShowsAPostponementAndItsDelay(t *testing.T) {
	handle := txnloop.Each(func(context.Context, *txnloop.Tx, *kgo.Record) error { return txnloop.Postpone(time.Minute) })
	_, err := txnlooptest.Call(t.Context(), handle, input("a")...)
	require.ErrorIs(t, err, txnloop.Postpone(time.Minute))
	require.NotErrorIs(t, err, txnloop.Postpone(time.Second))
	require.True(t, txnloop.IsRetriable(err))
}

func TestCallReturnsWhenItsContextIsDone(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	_, err := txnlooptest.Call(ctx, func(context.Context, *txnloop.Tx, []*kgo.Record) error {
		cancel()
		<-t.Context().Done()
		return nil
	}, input("a")...)
	require.ErrorIs(t, err, context.Canceled)
}

func TestReplayExposesHandlersThatAreNotIdempotent(t *testing.T) {
	result, err := txnlooptest.Replay(t.Context(), mirror, input("a", "b")...)
	require.NoError(t, err)
	require.Len(t, result.Output, 2)

	for want, handle := range map[string]func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record, calls int){
		`value "1", headers [], and then topic "out", key "", value "2"`: func(ctx context.Context, tx *txnloop.Tx, _ *kgo.Record, calls int) {
			tx.Produce(ctx, &kgo.Record{Topic: "out", Value: fmt.Append(nil, calls)}, nil)
		},
		"produced 1 records, and then 0": func(ctx context.Context, tx *txnloop.Tx, _ *kgo.Record, calls int) {
			if calls == 1 {
				tx.Produce(ctx, &kgo.Record{Topic: "out"}, func(_ *kgo.Record, err error) { require.ErrorIs(t, err, kgo.ErrAborting) })
			}
		},
		"rejected 0 records, and then 1": func(_ context.Context, tx *txnloop.Tx, r *kgo.Record, calls int) {
			if calls == 2 {
				tx.Reject(r, errBad)
			}
		},
	} {
		calls := 0
		_, err := txnlooptest.Replay(t.Context(), txnloop.Each(func(ctx context.Context, tx *txnloop.Tx, r *kgo.Record) error {
			calls++
			handle(ctx, tx, r, calls)
			return nil
		}), input("a")...)
		require.ErrorIs(t, err, txnlooptest.ErrNotIdempotent)
		require.ErrorContains(t, err, want)
	}
}
