package doctest_test

// These tests run the advice of the pages about sinks, each beside the mistake that it prevents.

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

// funcTask is a task whose Put is a function.
type funcTask struct {
	invoices

	put func(context.Context, sharesink.TaskContext, []*shareconsumer.Record) error
}

func (t *funcTask) Put(ctx context.Context, orders []*shareconsumer.Record) error {
	return t.put(ctx, t.tc, orders)
}

// flushingTask is a funcTask with a Flush.
type flushingTask struct {
	funcTask

	flush func(context.Context, sharesink.TaskContext) error
}

func (t *flushingTask) Flush(ctx context.Context) error { return t.flush(ctx, t.tc) }

// sinkOf returns a service that runs a task on the group "invoices".
func sinkOf(cfg sharesink.Config, task sharesink.Task) service {
	cfg.Group, cfg.Topics = "invoices", []string{"orders"}
	return func(ctx context.Context, nc *netclient.Client) error {
		if err := setUpGroup(ctx, nc, cfg.Group); err != nil {
			return err
		}
		worker, err := sharesink.New(nc, cfg, func() sharesink.Task { return task })
		if err != nil {
			return err
		}
		return worker.Run(ctx)
	}
}

func exactlyOnceSink() sharesink.Config {
	return sharesink.Config{Mode: sharesink.ExactlyOnce, TransactionalIDPrefix: "invoices-host1"}
}

func produceInvoices(ctx context.Context, tc sharesink.TaskContext, orders ...*shareconsumer.Record) {
	for _, order := range orders {
		tc.Produce(ctx, &kgo.Record{Topic: "invoices", Value: order.Value}, nil)
	}
}

func TestSinkLosesAnOutagesRecordsOnlyWithoutAnySafeguard(t *testing.T) {
	plain := func(err error) error { return err }
	for name, c := range map[string]struct {
		cfg               sharesink.Config
		mark              func(error) error
		invoices, letters []string
	}{
		"no safeguard":                      {mark: plain},
		"Retriable":                         {mark: sharesink.Retriable, invoices: []string{"tea"}},
		"RetryFatal":                        {cfg: sharesink.Config{RetryFatal: true}, mark: plain, invoices: []string{"tea"}},
		"RetryFatal with RejectAndContinue": {cfg: sharesink.Config{RetryFatal: true, OnFatal: sharesink.RejectAndContinue}, mark: plain},
		"DeadLetterTopic":                   {cfg: sharesink.Config{DeadLetterTopic: "bad-orders"}, mark: plain, letters: []string{"tea"}},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write("tea")
				call := failingFor(30 * time.Second)
				sink := sinkOf(c.cfg, &funcTask{put: func(ctx context.Context, tc sharesink.TaskContext, orders []*shareconsumer.Record) error {
					if err := call(); err != nil {
						return c.mark(err)
					}
					produceInvoices(ctx, tc, orders...)
					return nil
				}})
				for range 2 { // the second run would get a record that the first has not finished
					if err := sink(e.timeout(time.Minute), e.nc); err != nil {
						require.ErrorIs(t, err, errDown)
					}
				}
				e.requireCommitted("invoices", c.invoices...)
				e.requireCommitted("bad-orders", c.letters...)
			})
		})
	}
}

func TestSinkWritesWhatWasProducedForAFailedRecord(t *testing.T) {
	besideItsOmission(t, func(t *testing.T, e *env, isFollowed bool) {
		e.write("garbage", "tea")
		cfg := exactlyOnceSink()
		cfg.DeadLetterTopic = "bad-orders"
		sink := sinkOf(cfg, &funcTask{put: func(ctx context.Context, tc sharesink.TaskContext, orders []*shareconsumer.Record) error {
			bad := make(sharesink.RecordErrors)
			for _, order := range orders {
				if string(order.Value) == "garbage" {
					bad[order] = errBadOrder
				}
				if bad[order] == nil || !isFollowed {
					produceInvoices(ctx, tc, order)
				}
			}
			return bad
		}})
		require.NoError(t, sink(e.timeout(10*time.Second), e.nc))
		e.requireCommitted("invoices", ifFollowed(isFollowed, []string{"tea"}, []string{"garbage", "tea"})...)
		e.requireCommitted("bad-orders", "garbage")
	})
}

func TestSinkThatBuffersSurvivesAKillOnlyWithFlush(t *testing.T) {
	for name, c := range map[string]struct {
		task     func(*archive) sharesink.Task
		uploaded []string
	}{
		"with Flush":    {func(a *archive) sharesink.Task { return a }, []string{"tea"}},
		"without Flush": {func(a *archive) sharesink.Task { return struct{ sharesink.Task }{a} }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write("tea")
				killed := &archive{upload: func(context.Context, []string) error { return errDown }}
				sink := sinkOf(sharesink.Config{}, c.task(killed))
				fetches := e.cluster.Inject(txntest.Fault{Key: int16(kmsg.ShareFetch), Node: txntest.AnyNode, Action: txntest.Delay, Delay: time.Millisecond})
				e.killAt(fetches, func(ctx context.Context, nc *netclient.Client) error {
					_ = sink(ctx, nc) // a killed process reports nothing
					return nil
				})
				var uploaded []string
				successor := &archive{upload: func(_ context.Context, lines []string) error {
					uploaded = append(uploaded, lines...)
					return nil
				}}
				require.NoError(t, sinkOf(sharesink.Config{}, successor)(e.timeout(time.Minute), e.nc))
				require.Equal(t, c.uploaded, uploaded)
			})
		})
	}
}

func TestExactlyOnceSinkMustMindItsBuffer(t *testing.T) {
	for name, c := range map[string]struct {
		putFails, outputFails bool // once, after the order is in the buffer
		discards, buffersOnce bool // the two rules
		invoices              []string
	}{
		"Put fails":                         {putFails: true, discards: true, invoices: []string{"tea", "cake"}},
		"Put fails, and the buffer is kept": {putFails: true, invoices: []string{"tea", "tea", "cake"}},
		"output fails":                      {outputFails: true, discards: true, buffersOnce: true, invoices: []string{"tea", "cake"}},
		"output fails, and offsets repeat":  {outputFails: true, discards: true, invoices: []string{"tea", "tea", "cake"}},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write("tea")
				var buffer []*shareconsumer.Record
				calls := 0
				task := new(flushingTask)
				task.put = func(ctx context.Context, tc sharesink.TaskContext, orders []*shareconsumer.Record) error {
					calls++
					for _, order := range orders {
						isBuffered := slices.ContainsFunc(buffer, func(r *shareconsumer.Record) bool { return r.Offset == order.Offset })
						if !isBuffered || !c.buffersOnce {
							buffer = append(buffer, order)
						}
					}
					switch {
					case calls > 1:
					case c.outputFails:
						e.cluster.Inject(txntest.Fault{Key: int16(kmsg.Produce), Node: txntest.AnyNode, Action: txntest.Answer, Code: kerr.InvalidRequiredAcks.Code})
						failed := make(chan error, 1)
						tc.Produce(ctx, &kgo.Record{Topic: "payments"}, func(_ *kgo.Record, err error) { failed <- err })
						require.ErrorIs(t, <-failed, kerr.InvalidRequiredAcks)
					case c.putFails:
						if c.discards {
							buffer = nil
						}
						return sharesink.Retriable(errDown)
					}
					return nil
				}
				task.flush = func(ctx context.Context, tc sharesink.TaskContext) error {
					produceInvoices(ctx, tc, buffer...)
					buffer = nil
					return nil
				}
				cfg := exactlyOnceSink()
				cfg.CommitInterval = 10 * time.Second
				time.AfterFunc(5*time.Second, func() { e.write("cake") }) // the worker notices the failed output before any Flush
				require.NoError(t, sinkOf(cfg, task)(e.timeout(30*time.Second), e.nc))
				e.requireCommitted("invoices", c.invoices...)
			})
		})
	}
}

func TestSlowSinkNeedsALongerTransactionTimeout(t *testing.T) {
	for timeout, want := range map[time.Duration][]string{0: nil, 2 * time.Minute: {"tea"}} {
		t.Run(timeout.String(), func(t *testing.T) {
			withCluster(t, func(t *testing.T, e *env) {
				e.write("tea")
				cfg := exactlyOnceSink()
				cfg.TransactionTimeout = timeout
				sink := sinkOf(cfg, &funcTask{put: func(ctx context.Context, tc sharesink.TaskContext, orders []*shareconsumer.Record) error {
					produceInvoices(ctx, tc, orders...)
					select {
					case <-time.After(90 * time.Second):
						return nil
					case <-ctx.Done():
						return ctx.Err()
					}
				}})
				require.NoError(t, sink(e.timeout(4*time.Minute), e.nc))
				e.requireCommitted("invoices", want...)
			})
		})
	}
}
