package sharesink_test

import (
	"context"
	"errors"
	"maps"
	"runtime"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// fails runs a task that fails at the batch which begins with "5", and works
// else. The worker has a dead-letter topic. It returns what Run returned, and what the hooks were told.
func (k *kit) fails(cfg sharesink.Config, how func() error) (*hooks, error) {
	k.Helper()
	cfg.DeadLetterTopic = k.letters
	h := new(hooks)
	w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
		if err := k.mirror(ctx, tc, rs); err != nil {
			return err
		}
		if string(rs[0].Value) == "5" {
			return how()
		}
		return nil
	}}))
	k.produce(5)
	k.eventually(func() bool { a, _, _ := h.sum(); return a == 5 }, "the first five are taken")
	k.produce(1)
	k.eventually(func() bool { _, r, _ := h.sum(); return r == 1 }, "the sixth is rejected")
	if cfg.OnFatal == sharesink.StopWorker {
		return h, w.wait()
	}
	k.produce(5)
	k.eventually(func() bool { a, _, _ := h.sum(); return a == 10 }, "the worker goes on")
	return h, w.stop()
}

func TestFatalErrorEndsAWorkerWithDeadLetters(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		cause := errors.New("no such table")
		h, err := k.fails(cfg, func() error { return cause })
		require.ErrorIs(k, err, cause)
		var se *sharesink.Error
		require.ErrorAs(k, err, &se)
		require.Equal(k, "put", se.Op)
		fs := h.of("put")
		require.Len(k, fs, 1)
		require.True(k, fs[0].Fatal)
		require.Equal(k, 1, fs[0].Records)
		require.Equal(k, once("", 5, 6), k.read(k.letters))
		k.nothingLeft()
	})
}

func TestFatalErrorWithRejectAndContinue(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		cfg.OnFatal = sharesink.RejectAndContinue
		h, err := k.fails(cfg, func() error { return errors.New("no such table") })
		require.NoError(k, err)
		_, _, letters := h.sum()
		require.Equal(k, 1, letters)
		k.nothingLeft()

		rs := k.records(k.letters)
		require.Len(k, rs, 1)
		require.Equal(k, "5", string(rs[0].Key))
		require.Equal(k, "5", string(rs[0].Value))
		headers := make(map[string]string)
		for _, hd := range rs[0].Headers {
			headers[hd.Key] = string(hd.Value)
		}
		require.Equal(k, map[string]string{
			"__ktxn.errors.group":    k.name,
			"__connect.errors.topic": k.in, "__connect.errors.partition": "0", "__connect.errors.offset": headers["__connect.errors.offset"],
			"__connect.errors.connector.name": k.name, "__connect.errors.task.id": "0", "__connect.errors.stage": "TASK_PUT",
			"__connect.errors.exception.message": "no such table",
		}, headers)
		require.NotEmpty(k, headers["__connect.errors.offset"])
		if cfg.Mode == sharesink.ExactlyOnce {
			require.NotContains(k, k.read(k.out), "out 5", "its output went with the transaction")
		}
	})
}

func TestPanicIsFatal(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		cause := errors.New("index out of range")
		h, err := k.fails(cfg, func() error { panic(cause) })
		for _, f := range h.all() {
			_, whole := errors.AsType[*sharesink.Error](f.Err)
			require.False(k, whole, "a failure has the cause alone: %v", f.Err)
		}
		var p *sharesink.PanicError
		require.ErrorAs(k, err, &p)
		require.ErrorIs(k, err, cause)
		require.Contains(k, string(p.Stack), "TestPanicIsFatal")
		require.Contains(k, err.Error(), "put: the task panicked: index out of range")
		require.NotContains(k, err.Error(), "goroutine", "the stack is for the log")
		k.nothingLeft() // no lock is left to run out
	})
}

func TestPanicInStopIsReportedWithItsStack(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.produce(1)
		h := new(hooks)
		w := k.run(k.client(netclient.WithHooks(h)), k.atLeastOnce(), only(&task{put: k.mirror, stop: func(context.Context) error { panic("closed twice") }}))
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 1 }, "the task has begun")
		require.ErrorContains(k, w.stop(), "stop: the task panicked: closed twice")
		fs := h.of("stop")
		require.Len(k, fs, 1)
		require.True(k, fs[0].Fatal)
		p, ok := fs[0].Err.(*sharesink.PanicError) //nolint:errorlint // the cause alone
		require.True(k, ok, fs[0].Err)
		require.Contains(k, string(p.Stack), "TestPanicInStopIsReportedWithItsStack")
	})
}

func TestGoexitIsFatal(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		_, err := k.fails(k.atLeastOnce(), func() error { runtime.Goexit(); return nil })
		var p *sharesink.PanicError
		require.ErrorAs(k, err, &p)
		require.Nil(k, p.Value)
	})
}

func TestPanicInStartAndStop(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		var p *sharesink.PanicError
		err := k.run(k.nc, k.atLeastOnce(), func() sharesink.Task { panic("no task") }).wait()
		require.ErrorAs(k, err, &p)
		err = k.run(k.nc, k.atLeastOnce(), only(&task{start: func(context.Context) error { panic("no start") }})).wait()
		require.ErrorAs(k, err, &p)
		started := make(chan struct{})
		w := k.run(k.nc, k.atLeastOnce(), only(&task{
			start: func(context.Context) error { close(started); return nil },
			stop:  func(context.Context) error { panic("no stop") },
		}))
		<-started
		require.ErrorAs(k, w.stop(), &p)
		require.ErrorContains(k, k.run(k.nc, k.atLeastOnce(), only(nil)).wait(), "nil")
	})
}

func TestPanicWithARetriableErrorIsFatal(t *testing.T) {
	for name, value := range map[string]error{
		"retriable": sharesink.Retriable(errors.New("later")), "record errors": sharesink.RecordErrors{},
	} {
		t.Run(name, func(t *testing.T) {
			runOn(t, embedded, 1, func(k *kit) {
				_, err := k.fails(k.atLeastOnce(), func() error { panic(value) })
				p, ok := errors.AsType[*sharesink.PanicError](err)
				require.True(k, ok, err)
				require.Equal(k, value, p.Value)
			})
		})
	}
}

func TestRecordErrorsRejectOnlyTheirRecords(t *testing.T) {
	poison := func(v string) bool { return v == "3" || v == "7" }
	taken := once("out ", 0, 10)
	maps.DeleteFunc(taken, func(v string, _ int) bool { return poison(v[len("out "):]) })
	for name, tt := range map[string]struct {
		letters bool
		policy  sharesink.FatalPolicy
	}{
		"dead letters": {true, sharesink.StopWorker},
		"rejected":     {false, sharesink.RejectAndContinue},
	} {
		t.Run(name, func(t *testing.T) {
			bothModes(t, func(k *kit, cfg sharesink.Config) {
				cfg.OnFatal = tt.policy
				if tt.letters {
					cfg.DeadLetterTopic = k.letters
				}
				k.produce(10)
				h := new(hooks)
				w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: k.mirrorBut(poison)}))
				k.eventually(func() bool { a, r, _ := h.sum(); return a == 8 && r == 2 }, "all are settled")
				require.NoError(k, w.stop())
				require.Equal(k, taken, k.read(k.out))
				got := slices.Sorted(maps.Keys(k.read(k.letters)))
				if tt.letters {
					require.Equal(k, []string{"3", "7"}, got)
				} else {
					require.Empty(k, got)
				}
				k.nothingLeft()
			})
		})
	}
}

// Of two records one is rejected and one put again. Each failure has the error of its own
// record.
func TestFailureNamesOnlyItsRecords(t *testing.T) {
	for name, letters := range map[string]bool{"dead letter": true, "discarded": false} {
		t.Run(name, func(t *testing.T) {
			bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
				if letters {
					cfg.DeadLetterTopic = k.letters
				} else {
					cfg.OnFatal = sharesink.RejectAndContinue
				}
				h := new(hooks)
				puts := 0
				w := k.runWarm(cfg, h, only(&task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
					if puts++; puts > 1 {
						return nil
					}
					return sharesink.RecordErrors{rs[0]: sharesink.Retriable(errDown), rs[1]: errors.New("not JSON")}
				}}))
				k.produce(2)
				k.eventually(func() bool { _, r, _ := h.sum(); return r == 1 }, "one is refused")
				k.eventually(func() bool { a, _, _ := h.sum(); return a == 1 }, "the other is taken")
				require.NoError(k, w.stop())
				require.Len(k, h.of("put"), 2)
				for _, f := range h.of("put") {
					if f.Fatal {
						require.ErrorContains(k, f.Err, "a record failed, at offset 1 of")
						require.ErrorContains(k, f.Err, ": not JSON")
					} else {
						require.ErrorContains(k, f.Err, "a record failed, at offset 0 of")
						require.ErrorContains(k, f.Err, ": "+errDown.Error())
					}
				}
			})
		})
	}
}

func TestRecordErrorOfAnotherBatchIsFatal(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		_, err := k.fails(k.atLeastOnce(), func() error {
			return sharesink.RecordErrors{&shareconsumer.Record{Record: &kgo.Record{Topic: "t"}}: errors.New("bad")}
		})
		require.ErrorContains(k, err, "not in the batch")
	})
}

// docs/sharesink.md says what each of these does in an outage.
func TestSinkLosesNoRecordInAnOutage(t *testing.T) {
	t.Parallel()
	plain := func(err error) error { return err }
	for name, c := range map[string]struct {
		cfg               sharesink.Config
		mark              func(error) error
		invoices, letters []string
	}{
		"default":                       {mark: plain, invoices: []string{"tea"}},
		"Retriable":                     {mark: sharesink.Retriable, invoices: []string{"tea"}},
		"RejectAndContinue":             {cfg: sharesink.Config{OnFatal: sharesink.RejectAndContinue}, mark: plain, invoices: []string{"tea"}},
		"DeadLetterTopic":               {cfg: sharesink.Config{DeadLetterTopic: "bad-orders"}, mark: plain, letters: []string{"tea"}},
		"DeadLetterTopic and Retriable": {cfg: sharesink.Config{DeadLetterTopic: "bad-orders"}, mark: sharesink.Retriable, invoices: []string{"tea"}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Run(t, func(t *testing.T, e *bubble.Env) {
				e.Write("tea")
				call := bubble.FailingFor(30 * time.Second)
				sink := sinkOf(e, c.cfg, &task{put: func(ctx context.Context, tc sharesink.TaskContext, orders []*shareconsumer.Record) error {
					if err := call(); err != nil {
						return c.mark(err)
					}
					produceInvoices(ctx, tc, orders...)
					return nil
				}})
				for range 2 { // the second run would get a record that the first has not finished
					if err := sink(e.Within(time.Minute), e.Client); err != nil {
						require.NotEmpty(t, c.letters, "only a dead letter stops the worker")
						require.ErrorIs(t, err, bubble.ErrDown)
					}
				}
				e.RequireCommitted("invoices", c.invoices...)
				e.RequireCommitted("bad-orders", c.letters...)
			})
		})
	}
}
