package sharesink_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

const retryingFatal = "sink is retrying records after a fatal error; fix the cause or set a dead-letter topic; each restart counts toward their delivery limit"

type putFunc = func(context.Context, sharesink.TaskContext, []*shareconsumer.Record) error

// releasedModes runs a test in the modes that released brokers have: at least once, and with a claim log.
func releasedModes(t *testing.T, backends []backend, test func(*kit, sharesink.Config)) {
	t.Helper()
	t.Parallel()
	for _, b := range backends {
		t.Run("at least once, "+b.name, func(t *testing.T) { runOn(t, b, 1, func(k *kit) { test(k, k.atLeastOnce()) }) })
		t.Run("exactly once, "+b.name, func(t *testing.T) { runOn(t, b, 1, func(k *kit) { test(k, k.withClaimLog()) }) })
	}
}

// failFor returns a Put that calls fail for a time after its first call, and then mirrors records.
func (k *kit) failFor(outage time.Duration, fail putFunc) putFunc {
	var began atomic.Pointer[time.Time]
	return func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
		if began.CompareAndSwap(nil, new(time.Now())) || time.Since(*began.Load()) < outage {
			return fail(ctx, tc, rs)
		}
		return k.mirror(ctx, tc, rs)
	}
}

func TestDefaultSinkKeepsRecordsAfterEachKindOfError(t *testing.T) {
	for name, fail := range map[string]putFunc{
		"plain":     refuseAll(errDown).put,
		"retriable": refuseAll(sharesink.Retriable(errDown)).put,
		"panic":     func(context.Context, sharesink.TaskContext, []*shareconsumer.Record) error { panic(errDown) },
		"each record": func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			errs := make(sharesink.RecordErrors)
			for _, r := range rs {
				errs[r] = errDown
			}
			return errs
		},
		"too large": func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			tc.Produce(ctx, &kgo.Record{Topic: rs[0].Topic, Value: make([]byte, 1<<20)}, nil)
			return nil
		},
	} {
		for _, op := range []string{"put", "flush"} {
			t.Run(name+" in "+op, func(t *testing.T) {
				bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
					k.config("share.record.lock.duration.ms", "3000")
					k.config("share.delivery.count.limit", "2")
					cfg.MaxBackoff = 2 * time.Second
					k.produce(20)
					h, l, write := new(hooks), new(testkit.Log), k.failFor(7*time.Second, fail)
					var tk sharesink.Task = &task{put: write}
					if op == "flush" {
						tk = &bufferingTask{task: new(task), flush: write}
					}
					w := k.run(k.client(netclient.WithHooks(h), kgo.WithLogger(l)), cfg, only(tk))
					k.eventually(func() bool { a, _, _ := h.sum(); return a == 20 }, "all are accepted")
					require.NoError(k, w.stop())
					require.Equal(k, once("out ", 0, 20), k.read(k.out))
					require.NotEmpty(k, h.all())
					for _, f := range h.all() {
						require.True(k, !f.Fatal && f.Backoff > 0 && f.Records > 0, "%+v", f)
					}
					if name == "retriable" {
						require.Zero(k, l.Count(retryingFatal))
					} else {
						require.Equal(k, 1, l.Count(retryingFatal))
					}
					k.nothingLeft()
				})
			})
		}
	}
}

// outlasts asserts that all records are mirrored after an outage.
func (k *kit) outlasts(outage time.Duration, cfg sharesink.Config, opts ...kgo.Opt) *hooks {
	k.Helper()
	cfg.TransactionTimeout = time.Minute // not the short lock duration
	k.produce(10)
	var recovered atomic.Bool
	h, write := new(hooks), k.failFor(outage, refuseAll(errDown).put)
	put := func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
		err := write(ctx, tc, rs)
		recovered.Store(err == nil)
		return err
	}
	w := k.run(k.client(append(opts, netclient.WithHooks(h))...), cfg, func() sharesink.Task { return &task{put: put} })
	if k.emb != nil {
		time.Sleep(outage + time.Minute) // the bubble's clock: every task's backoff ends
	}
	k.eventually(func() bool { return recovered.Load() || len(w.done) > 0 }, "the outage ends")
	require.Empty(k, h.of("last delivery"))
	k.eventually(func() bool { return len(k.read(k.out)) == 10 }, "all are mirrored")
	k.produce(1) // it follows the redeliveries of records that succeeded without a lock
	k.eventually(func() bool { return len(k.read(k.out)) == 11 }, "the worker fetches again")
	require.NoError(k, w.stop())
	if cfg.Mode == sharesink.ExactlyOnce {
		require.Equal(k, once("out ", 0, 11), k.read(k.out))
	}
	return h
}

func TestDefaultSinkOutlastsTheDeliveryLimit(t *testing.T) {
	releasedModes(t, []backend{kafka44}, func(k *kit, cfg sharesink.Config) {
		k.config("share.record.lock.duration.ms", "3000")
		k.config("share.delivery.count.limit", "2")
		require.ErrorIs(k, k.outlasts(7*time.Second, cfg).of("put")[0].Err, errDown)
	})
}

func TestDefaultSinkAcceptsTheRestOfABatch(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		w := k.runWarm(cfg, new(hooks), only(&task{put: k.mirrorBut(func(value string) bool { return value == "0" })}))
		k.produce(5)
		k.eventually(func() bool { return len(k.read(k.out)) == 4 }, "the rest is mirrored")
		k.produce(5)
		k.eventually(func() bool { return len(k.read(k.out)) == 9 }, "later records are mirrored")
		require.NoError(k, w.stop())
		require.Equal(k, once("out ", 1, 10), k.read(k.out))
		k.redelivered(1)
	})
}

func TestRejectAndContinueDiscardsNoRecordThatTheTaskHasNotNamed(t *testing.T) {
	for name, fail := range map[string]putFunc{
		"plain":                     refuseAll(errDown).put,
		"panic":                     func(context.Context, sharesink.TaskContext, []*shareconsumer.Record) error { panic(errDown) },
		"a record of another batch": refuseAll(sharesink.RecordErrors{&shareconsumer.Record{Record: &kgo.Record{Topic: "t"}}: errPoison}).put,
		"too large": func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			tc.Produce(ctx, &kgo.Record{Topic: rs[0].Topic, Value: make([]byte, 1<<20)}, nil)
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			eachTolerant(t, 1, func(s *tolerant) {
				s.cfg.RetryFor = 0
				s.produce(20)
				s.start(s.failFor(20*time.Second, fail))
				s.requireAfter(time.Minute, 20, 0)
				s.stop()
				require.Equal(s, once("out ", 0, 20), s.read(s.out))
				require.Equal(s, 1, s.log.Count(retryingFatal))
			})
		})
	}
}

// failAndStop runs a worker until several Puts have failed, and returns the error of Run.
func (k *kit) failAndStop(cfg sharesink.Config) error {
	k.Helper()
	h := new(hooks)
	w := k.run(k.client(netclient.WithHooks(h)), cfg, only(refuseAll(errDown)))
	k.eventually(func() bool { return len(h.of("put")) > 3 }, "it retries")
	require.False(k, slices.ContainsFunc(h.all(), func(f sharesink.Failure) bool { return f.Fatal }))
	return w.stop()
}

func TestDefaultSinkReleasesRecordsAtAStop(t *testing.T) {
	releasedModes(t, []backend{embedded, kafka44}, func(k *kit, cfg sharesink.Config) {
		k.produce(10)
		require.NoError(k, k.failAndStop(cfg))
		w := k.run(k.nc, cfg, only(&task{put: k.mirror}))
		k.eventually(func() bool { return len(k.read(k.out)) == 10 }, "the next worker gets all")
		require.NoError(k, w.stop())
		require.Equal(k, once("out ", 0, 10), k.read(k.out))
	})
}
