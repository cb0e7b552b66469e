package sharesink_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
)

// The worker accepts a record only after its output is written.
func TestAtLeastOnce(t *testing.T) {
	everywhere(t, 3, func(k *kit) {
		k.produce(500)
		h := new(hooks)
		tk := &task{put: k.mirror}
		w := k.run(k.client(netclient.WithHooks(h)), k.atLeastOnce(), only(tk))
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 500 }, "all is committed")
		require.NoError(k, w.stop())
		require.Equal(k, 1, tk.stopped)
		require.Equal(k, once("", 0, 500), tk.taken)
		require.Equal(k, once("out ", 0, 500), k.read(k.out))
		require.Empty(k, h.failures)
		require.Equal(k, k.name, h.commits[0].Worker)
		require.Positive(k, h.commits[len(h.commits)-1].Age)
		k.nothingLeft()
	})
}

func TestTasksShareTheRecords(t *testing.T) {
	eachOf(t, 3, func(k *kit) {
		h := new(hooks)
		cfg := k.atLeastOnce()
		cfg.Tasks = 3
		tasks := make(chan *task, 3)
		w := k.run(k.client(netclient.WithHooks(h)), cfg, func() sharesink.Task {
			tk := &task{put: k.mirror}
			tasks <- tk
			return tk
		})
		k.produce(900)
		k.eventually(func() bool { a, _, _ := h.sum(); return a >= 900 }, "all is committed")
		require.NoError(k, w.stop())
		require.Equal(k, once("out ", 0, 900), k.read(k.out))
		for range 3 {
			require.Equal(k, 1, (<-tasks).stopped)
		}
	})
}

func TestWorkersShareANetclient(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		k.config("share.delivery.count.limit", "10")
		h := new(hooks)
		nc := k.client(netclient.WithHooks(h))
		var workers []*running
		for i := range 3 {
			c := cfg
			c.Name, c.TransactionalIDPrefix = fmt.Sprint("worker ", i), fmt.Sprintf("%s-%d", k.name, i)
			workers = append(workers, k.run(nc, c, only(&task{put: k.mirror})))
		}
		k.produce(300)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 300 }, "all is committed")
		for _, w := range workers {
			require.NoError(k, w.stop())
		}
		require.Equal(k, once("out ", 0, 300), k.read(k.out))
		k.nothingLeft()
	})
}

// crash runs a worker that dies in some way after Put has taken all records, and
// asserts that a second one is given them again.
func (k *kit) crash(die func(nw *faultnet.Net, w *running), put func(nw *faultnet.Net) error) {
	k.Helper()
	const warmUp = 100 // records, after which one fetch has room for all 30
	k.produce(warmUp)
	nw := k.network()
	cfg := k.withoutClaimLog()
	cfg.CommitInterval, cfg.StopTimeout = time.Hour, 100*time.Millisecond
	first := &task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
		switch last := rs[len(rs)-1].Offset; {
		case last >= warmUp:
			return put(nw)
		case last == warmUp-1:
			k.produce(30)
		}
		return nil
	}}
	w := k.run(k.client(kgo.Dialer(nw.Dial)), cfg, only(first))
	k.eventually(func() bool { return first.count() == warmUp+30 }, "the first worker has taken all")
	die(nw, w)

	second := new(task)
	w2 := k.run(k.nc, k.withoutClaimLog(), only(second))
	k.eventually(func() bool { return second.count() == 30 }, "nothing is lost")
	require.NoError(k, w2.stop())
	require.Equal(k, once("", warmUp, warmUp+30), second.taken)
	k.nothingLeft()
}

func TestCrashBeforeRecordsAreAccepted(t *testing.T) {
	everywhere(t, 1, func(k *kit) {
		k.crash(func(_ *faultnet.Net, w *running) { w.cancel() }, func(nw *faultnet.Net) error {
			nw.DownAll() // before Put returns, so that no acknowledgement is sent
			return nil
		})
	})
}

func TestCrashBeforeAcksAreSent(t *testing.T) {
	each(t, func(k *kit) {
		k.crash(func(nw *faultnet.Net, w *running) {
			nw.DownAll()
			w.cancel()
		}, func(nw *faultnet.Net) error {
			// The next fetch would carry them.
			for _, key := range []kmsg.Key{kmsg.ShareFetch, kmsg.ShareAcknowledge} {
				nw.Inject(faultnet.Fault{Key: int16(key), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.CutBefore})
			}
			return nil
		})
	})
}

func TestLostAcksAreReportedAndRedelivered(t *testing.T) {
	everywhere(t, 1, func(k *kit) {
		k.config("share.record.lock.duration.ms", "10000") // a node that sees the end of the connection late lets the locks run out
		nw, h := k.network(), new(hooks)
		var refused *faultnet.Injection
		tk := &task{put: func(context.Context, sharesink.TaskContext, []*shareconsumer.Record) error {
			if refused == nil {
				// No fetch carries them either.
				refused = nw.Inject(faultnet.Fault{
					Key: faultnet.Any, Node: faultnet.Any, Action: faultnet.CutBefore,
					Match: func(r faultnet.Request) bool {
						return r.Key == int16(kmsg.ShareFetch) || r.Key == int16(kmsg.ShareAcknowledge)
					},
				})
			}
			return nil
		}}
		w := k.runWarm(k.withoutClaimLog(), h, only(tk), kgo.Dialer(nw.Dial))
		k.produce(30)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 30 }, "all is accepted in the end")
		require.NoError(k, w.stop())
		require.Equal(k, 1, refused.Hits())
		require.NotEmpty(k, h.of("acknowledge"))
		tk.mu.Lock()
		require.Len(k, tk.taken, 30)
		again := 0
		for _, n := range tk.taken {
			again += n - 1
		}
		tk.mu.Unlock()
		require.Positive(k, again, "those whose acknowledgement was lost came again")
		k.nothingLeft()
	})
}

func TestRetriableBatchIsPutAgain(t *testing.T) {
	each(t, func(k *kit) {
		h := new(hooks)
		calls := 0
		tk := &task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if calls++; calls <= 2 {
				return sharesink.Retriable(errors.New("not now"))
			}
			return nil
		}}
		w := k.runWarm(k.atLeastOnce(), h, only(tk))
		k.produce(10)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 10 }, "all is accepted in the end")
		require.NoError(k, w.stop())
		fs := h.of("put")
		require.Len(k, fs, 2)
		require.Equal(k, 100*time.Millisecond, fs[0].Backoff)
		require.Equal(k, 200*time.Millisecond, fs[1].Backoff)
		require.False(k, fs[0].Fatal)
		require.EqualError(k, fs[0].Err, "not now")
		k.nothingLeft()
	})
}

func TestRetriableRecordIsPutAgainAlone(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.produce(10)
		h := new(hooks)
		tries := 0
		w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			errs := make(sharesink.RecordErrors)
			for _, r := range rs {
				if string(r.Value) == "4" {
					if tries++; tries == 1 {
						errs[r] = sharesink.Retriable(errors.New("not now"))
						continue
					}
				}
				if err := k.mirror(ctx, tc, []*shareconsumer.Record{r}); err != nil {
					return err
				}
			}
			return errs
		}}))
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 10 }, "all are taken")
		require.NoError(k, w.stop())
		require.Equal(k, 2, tries)
		require.Equal(k, once("out ", 0, 10), k.read(k.out))
		k.nothingLeft()
	})
}

// The worker loses its lock while it stores the order. With a claim log, it would take a crash to repeat the order.
// docs/sharesink.md advises an upsert.
func TestSinkStoresARedeliveredOrderOnceOnlyWithAnUpsert(t *testing.T) {
	t.Parallel()
	bubble.FollowedAndIgnored(t, func(t *testing.T, e *bubble.Env, isFollowed bool) {
		e.Write("tea")
		var rows []int64
		loseLock := sync.OnceFunc(func() { e.Cluster.LoseShareState("invoices") })
		table := &orderTable{insert: func(_ context.Context, orders ...*shareconsumer.Record) error {
			loseLock()
			for _, order := range orders {
				if !isFollowed || !slices.Contains(rows, order.Offset) {
					rows = append(rows, order.Offset)
				}
			}
			return nil
		}}
		require.NoError(t, sinkOf(e, sharesink.Config{KafkaMayDropRecords: true}, table)(e.Within(time.Minute), e.Client))
		require.Len(t, rows, bubble.IfFollowed(isFollowed, 1, 2))
	})
}

// Kafka drops the record, since that was its last delivery. The finder must not take it for an unfinished one.
func TestRecordThatIsWrittenAfterItsLockExpiredGetsNoDeadLetter(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.config("share.delivery.count.limit", "2")
		cfg, nw := k.atLeastOnce(), k.network()
		cfg.DeadLetterTopic = k.letters
		noRenewals(nw)
		k.produce(1)
		k.nothingDelivered() // delivers it
		w := k.run(k.client(kgo.Dialer(nw.Dial)), cfg, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			nw.Inject(faultnet.Fault{Key: int16(kmsg.DescribeShareGroupOffsets), Node: faultnet.Any, Action: faultnet.DelayRequest, Times: faultnet.Forever})
			time.Sleep(35 * time.Second) // the bubble's clock
			return k.mirror(ctx, tc, rs)
		}}))
		bubble.Pass(time.Minute)
		require.NoError(k, w.stop())
		w = k.run(k.client(), cfg, only(&task{put: k.mirror}))
		bubble.Pass(time.Minute)
		require.NoError(k, w.stop())
		require.Equal(k, once("out ", 0, 1), k.read(k.out))
		require.Empty(k, k.read(k.letters))
	})
}
