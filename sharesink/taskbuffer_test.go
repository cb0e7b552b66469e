package sharesink_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

// abortCause is what aborts a transaction that has "tea" in the task's buffer.
type abortCause string

const (
	putFails    abortCause = "the Put of cake fails"
	outputFails abortCause = "output of the Put of tea fails"
)

// abortOnce returns the end of a Put, which causes one abort.
func abortOnce(e *bubble.Env, cause abortCause) putFunc {
	puts := 0
	return func(ctx context.Context, tc sharesink.TaskContext, _ []*shareconsumer.Record) error {
		puts++
		switch {
		case cause == outputFails && puts == 1:
			e.Cluster.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.InvalidRequiredAcks.Code})
			failed := make(chan error, 1)
			tc.Produce(ctx, &kgo.Record{Topic: "payments"}, func(_ *kgo.Record, err error) { failed <- err })
			require.ErrorIs(e.T, <-failed, kerr.InvalidRequiredAcks)
		case cause == putFails && puts == 2:
			return sharesink.Retriable(bubble.ErrDown)
		}
		return nil
	}
}

// runOnTeaAndCake runs an exactly-once task on two orders, which get a Put each before the first commit is due.
func runOnTeaAndCake(e *bubble.Env, tk sharesink.Task) (*hooks, error) {
	e.Write("tea")
	cfg, h := exactlyOnceSink(), new(hooks)
	cfg.CommitInterval, cfg.DeadLetterTopic = 10*time.Second, "bad-orders"
	nc, err := netclient.New(append(e.Cluster.Opts(), netclient.WithHooks(h))...)
	require.NoError(e.T, err)
	defer nc.Close()
	time.AfterFunc(5*time.Second, func() { e.Write("cake") })
	return h, sinkOf(e, cfg, tk)(e.Within(time.Minute), nc)
}

func afterEachAbort(t *testing.T, test func(*testing.T, *bubble.Env, putFunc)) {
	t.Helper()
	t.Parallel()
	for _, cause := range []abortCause{putFails, outputFails} {
		t.Run(string(cause), func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) { test(t, e, abortOnce(e, cause)) })
		})
	}
}

// docs/sharesink.md says that a Flush which always empties the buffer is enough.
func TestAbortEmptiesTheBufferOfAnExactlyOnceTask(t *testing.T) {
	afterEachAbort(t, func(t *testing.T, e *bubble.Env, abort putFunc) {
		flush := func(ctx context.Context, tc sharesink.TaskContext, orders []*shareconsumer.Record) error {
			produceInvoices(context.WithoutCancel(ctx), tc, orders...)
			return nil
		}
		h, err := runOnTeaAndCake(e, &bufferingTask{task: &task{put: abort}, flush: flush})
		require.NoError(t, err)
		require.Len(t, h.all(), 1, "the abort")
		require.ElementsMatch(t, []string{"tea", "cake"}, e.Committed("invoices"))
	})
}

// This task needs no Flush after an abort, since it minds its own buffer. A Flush with a live context would harm it.
func TestAbortRepeatsNoUploadOfATaskThatBuffersEachRecordOnce(t *testing.T) {
	afterEachAbort(t, func(t *testing.T, e *bubble.Env, abort putFunc) {
		var buffer []*shareconsumer.Record
		var uploaded []string
		put := func(ctx context.Context, tc sharesink.TaskContext, orders []*shareconsumer.Record) error {
			for _, order := range orders {
				if !slices.ContainsFunc(buffer, func(r *shareconsumer.Record) bool { return r.Offset == order.Offset }) {
					buffer = append(buffer, order)
				}
			}
			err := abort(ctx, tc, orders)
			if err != nil {
				buffer = nil
			}
			return err
		}
		flush := func(ctx context.Context, tc sharesink.TaskContext, _ []*shareconsumer.Record) error {
			orders := buffer
			buffer = nil
			if err := ctx.Err(); err != nil { // as an HTTP client does
				return err
			}
			for _, order := range orders {
				uploaded = append(uploaded, string(order.Value))
			}
			produceInvoices(ctx, tc, orders...)
			return nil
		}
		h, err := runOnTeaAndCake(e, &bufferingTask{task: &task{put: put}, flush: flush})
		require.NoError(t, err)
		require.Len(t, h.all(), 1, "the abort")
		require.ElementsMatch(t, []string{"tea", "cake"}, uploaded)
		require.ElementsMatch(t, []string{"tea", "cake"}, e.Committed("invoices"))
	})
}

// The task does not wait for its promises, and returns their error from the next Flush.
func TestErrorOfDroppedOutputDeadLettersNothing(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		var dropped []string
		var unreported error
		flush := func(ctx context.Context, tc sharesink.TaskContext, orders []*shareconsumer.Record) error {
			if err := unreported; err != nil {
				unreported = nil
				return err
			}
			for _, order := range orders {
				tc.Produce(ctx, &kgo.Record{Topic: "invoices", Value: order.Value}, func(r *kgo.Record, err error) {
					if errors.Is(err, kgo.ErrAborting) {
						dropped, unreported = append(dropped, string(r.Value)), err
					}
				})
			}
			return nil
		}
		_, err := runOnTeaAndCake(e, &bufferingTask{task: &task{put: abortOnce(e, putFails)}, flush: flush})
		require.NoError(t, err)
		require.Equal(t, []string{"tea", "cake"}, dropped)
		require.ElementsMatch(t, []string{"tea", "cake"}, e.Committed("invoices"))
		e.RequireCommitted("bad-orders")
	})
}

func TestPanicOfTheFlushAfterAnAbortIsOnlyReported(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		flush := func(ctx context.Context, tc sharesink.TaskContext, orders []*shareconsumer.Record) error {
			if err := ctx.Err(); err != nil {
				panic(err)
			}
			produceInvoices(ctx, tc, orders...)
			return nil
		}
		h, err := runOnTeaAndCake(e, &bufferingTask{task: &task{put: abortOnce(e, putFails)}, flush: flush})
		require.NoError(t, err)
		require.Len(t, h.of("flush"), 1)
		require.ErrorAs(t, h.of("flush")[0].Err, new(*sharesink.PanicError))
		require.ElementsMatch(t, []string{"tea", "cake"}, e.Committed("invoices"))
	})
}

func TestNoPutOverlapsAStuckFlushAfterAnAbort(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(t *testing.T, e *bubble.Env) {
		leave := make(chan struct{})
		defer close(leave)
		tk := &bufferingTask{task: &task{put: abortOnce(e, putFails)}}
		tk.flush = func(context.Context, sharesink.TaskContext, []*shareconsumer.Record) error {
			<-leave
			return nil
		}
		_, err := runOnTeaAndCake(e, tk)
		require.ErrorIs(t, err, sharesink.ErrStuck)
		require.Equal(t, map[string]int{"tea": 1}, tk.taken)
	})
}
