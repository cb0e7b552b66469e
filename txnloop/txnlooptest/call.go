package txnlooptest

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/store"
	"github.com/ktxn/ktxn/txnloop"
)

// Result is what a loop would commit for a call.
type Result struct {
	// Output holds the produced records, in order. No default topic or partitioner has been applied.
	Output []*kgo.Record
	// Rejected holds the records that would be dead-lettered, in the order of the input.
	Rejected []Rejection
}

// Rejection is a call of [txnloop.Tx.Reject].
type Rejection struct {
	// Record is the input record as you passed it.
	Record *kgo.Record
	Cause  error
}

// ErrNotIdempotent is returned by [Replay] if the second call's result differs from the first's.
var ErrNotIdempotent = errors.New("the handler's result changed when the call was repeated")

// Call calls a handler once, without a cluster. The handler gets copies of the input, with the topics,
// partitions and offsets that you have set. Promises are called before Call returns.
//
// Nothing is retried. The error wraps the handler's, or a [*txnloop.PanicError] whose stack it shows,
// or says how the handler has misused its Tx. A handler that uses Tx.Enlist needs [Run]. If ctx is
// done first, Call returns without waiting for the handler.
//
// To check that the handler has postponed a record by d, use errors.Is(err, txnloop.Postpone(d)).
// Tx.Attempt is always 1, so use Run to test a limit on attempts. Tx.DeliveryCount is 0, as in a consumer
// group. A state.Table is empty at each Call; use [NewTable] to fill and inspect it.
func Call(ctx context.Context, handle txnloop.Handler, input ...*kgo.Record) (Result, error) {
	return callAndCommit(ctx, store.New(0, nil), handle, input)
}

func callAndCommit(ctx context.Context, values *store.Store, handle txnloop.Handler, input []*kgo.Record) (Result, error) {
	writes := writesTo(values, len(input))
	result, output, err := call(ctx, handle, input, writes)
	if err != nil {
		return Result{}, err
	}
	commit(writes)
	for _, o := range output {
		if o.Promise != nil {
			o.Promise(o.Record, nil)
		}
	}
	return result, nil
}

// Replay is [Call] for a transaction that is aborted once: it calls the handler, discards the output
// and the writes to a table, and calls it again with the same input. Check afterward that its effects outside Kafka have happened
// only once.
//
// Replay returns the second call's result. If that differs from the first in a topic, key, value,
// header or rejected record, the error wraps [ErrNotIdempotent]. That exposes a handler that counts in
// memory, or skips a record that it has seen without producing its output again. Ignore this error if
// your output contains the time or random IDs.
func Replay(ctx context.Context, handle txnloop.Handler, input ...*kgo.Record) (Result, error) {
	return replay(ctx, store.New(0, nil), handle, input)
}

func replay(ctx context.Context, values *store.Store, handle txnloop.Handler, input []*kgo.Record) (Result, error) {
	first, output, err := call(ctx, handle, input, writesTo(values, len(input)))
	if err != nil {
		return Result{}, err
	}
	member.Discard(output)
	second, err := callAndCommit(ctx, values, handle, input)
	if err != nil {
		return Result{}, fmt.Errorf("%w (when the call was repeated)", err)
	}
	if diff := difference(first, second); diff != "" {
		return second, fmt.Errorf("txnlooptest: %w: %s", ErrNotIdempotent, diff)
	}
	return second, nil
}

func call(ctx context.Context, handle txnloop.Handler, input []*kgo.Record, writes *store.Writes) (result Result, _ []member.Output, _ error) {
	if handle == nil || len(input) == 0 || slices.Contains(input, nil) {
		return result, nil, errors.New("txnlooptest: a call needs a handler and records, none of them nil")
	}
	done, err := door.Of(new(txnloop.Tx)).RunAlone(ctx, handle, input, writes)
	if err != nil {
		member.Discard(done.Output)
		if p, ok := errors.AsType[*txnloop.PanicError](err); ok {
			return result, nil, fmt.Errorf("txnlooptest: %w\n%s", err, p.Stack)
		}
		return result, nil, fmt.Errorf("txnlooptest: %w", err)
	}
	for _, o := range done.Output {
		result.Output = append(result.Output, o.Record)
	}
	for i, r := range input {
		if cause := done.Rejected[i]; cause != nil {
			result.Rejected = append(result.Rejected, Rejection{r, cause})
		}
	}
	return result, done.Output, nil
}

// difference describes the first difference, or returns "".
func difference(first, second Result) string {
	if len(first.Output) != len(second.Output) {
		return fmt.Sprintf("it produced %d records, and then %d", len(first.Output), len(second.Output))
	}
	for i, r := range first.Output {
		if a, b := describe(r), describe(second.Output[i]); a != b {
			return fmt.Sprintf("output record %d had %s, and then %s", i, a, b)
		}
	}
	if !slices.EqualFunc(first.Rejected, second.Rejected, func(a, b Rejection) bool { return a.Record == b.Record }) {
		return fmt.Sprintf("it rejected %d records, and then %d that are not the same", len(first.Rejected), len(second.Rejected))
	}
	return ""
}

func describe(r *kgo.Record) string {
	return fmt.Sprintf("topic %q, key %q, value %q, headers %q", r.Topic, r.Key, r.Value, r.Headers)
}
