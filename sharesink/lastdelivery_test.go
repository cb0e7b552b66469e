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

	"github.com/ktxn/ktxn/internal/testkit"
	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txntest"
)

// Without renewals an outage uses up one delivery for each lock duration. The end of the last
// one is reported. For a sink with neither setting, see TestSinkWithoutDeadLettersOutlastsItsLocks.
func TestOutageWithoutRenewals(t *testing.T) {
	for name, tt := range map[string]struct {
		on      backend
		letters bool
	}{
		"dead letters":             {embedded, true},
		"RetryFor":                 {embedded, false},
		"the broker knows none":    {kafka41, true},
		"the group allows no such": {kafka44, true},
	} {
		t.Run(name, func(t *testing.T) {
			runOn(t, tt.on, 1, func(k *kit) {
				limit, lock := 3, 2*time.Second
				nw, h, l := k.network(), new(hooks), new(testkit.Log)
				switch tt.on {
				case embedded:
					noRenewals(nw)
				case kafka41:
					limit = 5 // a setting of the broker there
				case kafka44:
					k.config("share.renew.acknowledge.enable", "false")
				}
				if limit != 5 {
					k.config("share.delivery.count.limit", fmt.Sprint(limit))
				}
				k.config("share.record.lock.duration.ms", fmt.Sprint(lock.Milliseconds()))
				cfg := k.atLeastOnce()
				if tt.letters {
					cfg.DeadLetterTopic = k.letters
				} else {
					cfg.OnFatal, cfg.RetryFor = sharesink.RejectAndContinue, time.Minute
					cfg.ClaimLog, cfg.KafkaMayDropRecords = "", true
				}
				k.produce(3)
				d := &database{outage: time.Hour, refuse: func([]*shareconsumer.Record) error { return sharesink.Retriable(errDown) }}
				w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h), kgo.WithLogger(l)), cfg, only(&task{put: d.write}))
				told := func() (n int) {
					for _, f := range h.of("last delivery") {
						n += f.Records
					}
					return n
				}
				k.eventually(func() bool { return told() == 3 }, "the last delivery is reported")
				require.NoError(k, w.stop())
				took := time.Since(d.began)
				for _, f := range h.of("last delivery") {
					require.True(k, f.Fatal)
					require.ErrorIs(k, f.Err, errDown)
					require.ErrorContains(k, f.Err, fmt.Sprintf("of partition 0 of topic %q", k.in))
					require.ErrorContains(k, f.Err, fmt.Sprintf("not taken in %d deliveries", limit))
				}
				require.Positive(k, l.Count("sink failure"))
				require.EqualValues(k, limit, d.most)
				require.Greater(k, took, lock*time.Duration(limit)/2, "each delivery lasted about as long as its lock")
				if tt.letters {
					require.Equal(k, once("", 0, 3), k.read(k.letters))
				}
				k.nothingLeft()
			})
		})
	}
}

// Each stop uses up a delivery of the records that the task has not taken.
func TestStopInTheLastDeliveryIsReported(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		const limit = 3
		k.config("share.delivery.count.limit", fmt.Sprint(limit))
		cfg.DeadLetterTopic = k.letters
		k.produce(3)
		for i := range limit {
			h := new(hooks)
			var given sync.Map
			w := k.run(k.client(netclient.WithHooks(h)), cfg, only(&task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
				errs := make(sharesink.RecordErrors)
				for _, r := range rs {
					given.Store(string(r.Value), r.DeliveryCount())
					errs[r] = sharesink.Retriable(fmt.Errorf("no room for %s", r.Value))
				}
				return errs
			}}))
			k.eventually(func() bool {
				n := 0
				given.Range(func(_, delivery any) bool {
					require.EqualValues(k, i+1, delivery)
					n++
					return true
				})
				return n == 3
			}, "it is given all")
			require.NoError(k, w.stop())
			told := 0
			for _, f := range h.of("last delivery") {
				told += f.Records
			}
			_, _, letters := h.sum()
			if i < limit-1 {
				require.Equal(k, []int{0, 0}, []int{told, letters})
				continue
			}
			require.Equal(k, []int{3, 3}, []int{told, letters})
		}
		require.Equal(k, once("", 0, 3), k.read(k.letters))
		for _, r := range k.records(k.letters) {
			i := slices.IndexFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == "__connect.errors.exception.message" })
			require.Equal(k, fmt.Sprintf("not taken in %d deliveries: no room for %s", limit, r.Value), string(r.Headers[i].Value))
		}
		k.nothingLeft()
	})
}

func TestStopSpendsNoLastDeliveryOnUnputRecords(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.config("share.delivery.count.limit", "2")
		cfg.DeadLetterTopic, cfg.StopTimeout = k.letters, 50*time.Millisecond
		for i, want := range []int{3, 1} {
			entered := make(chan int, 1)
			newTask := only(&bufferingTask{task: &task{put: func(ctx context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
				entered <- len(rs)
				<-ctx.Done()
				return ctx.Err()
			}}})
			var w *running
			if i == 0 {
				w = k.runWarm(cfg, new(hooks), newTask)
				k.produce(3)
			} else {
				w = k.run(k.nc, cfg, newTask)
			}
			require.Equal(k, want, <-entered)
			require.NoError(k, w.stop())
		}
		require.Equal(k, once("", 0, 1), k.read(k.letters))
		k.redelivered(2)
	})
}

// A worker that is already running learns of the last deliveries only after it has locked them all.
func TestStopReportsLastDeliveriesOfUnputRecords(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.config("share.delivery.count.limit", "2")
		cfg.DeadLetterTopic, cfg.StopTimeout = k.letters, 50*time.Millisecond
		var opts []shareconsumer.Opt
		if cfg.ClaimLog != "" {
			opts = append(opts, shareconsumer.ClaimLog(cfg.ClaimLog))
		}
		k.produce(1)
		entered := make(chan int, 1)
		w := k.run(k.client(), cfg, only(&task{put: func(ctx context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if rs[0].Offset == 0 {
				k.produce(3)
				k.deliver(3, opts...)
				return nil
			}
			entered <- len(rs)
			<-ctx.Done()
			return ctx.Err()
		}}))
		k.eventually(func() bool { return len(entered) > 0 }, "the second Put begins")
		require.Equal(k, 1, <-entered)
		require.NoError(k, w.stop())
		require.Equal(k, once("", 1, 4), k.read(k.letters))
		k.nothingLeft()
	})
}

func TestStopPutsLastDeliveriesWhileItHasTime(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		k.config("share.delivery.count.limit", "2")
		var opts []shareconsumer.Opt
		if cfg.ClaimLog != "" {
			opts = append(opts, shareconsumer.ClaimLog(cfg.ClaimLog))
		}
		k.produce(1)
		entered := make(chan struct{}, 3)
		w := k.run(k.client(), cfg, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if rs[0].Offset == 0 {
				k.produce(3)
				k.deliver(3, opts...)
			} else {
				entered <- struct{}{}
				time.Sleep(500 * time.Millisecond) // the bubble's clock
			}
			return k.mirror(ctx, tc, rs)
		}}))
		<-entered
		require.NoError(k, w.stop())
		require.Equal(k, once("out ", 0, 4), k.read(k.out))
	})
}

// The connection breaks while Put runs, and the locks expire. No broker delivers the records
// again, so they become dead letters.
func TestLockLostInTheLastDelivery(t *testing.T) {
	for name, result := range map[string]error{
		"put again": sharesink.Retriable(errDown), "refused": errors.New("no such table"),
	} {
		t.Run(name, func(t *testing.T) {
			bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
				k.config("share.delivery.count.limit", "2")
				k.config("share.record.lock.duration.ms", "2000")
				nw, h := k.network(), new(hooks)
				cfg.DeadLetterTopic, cfg.OnFatal = k.letters, sharesink.RejectAndContinue
				w := k.runWarm(cfg, h, only(&task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
					until := rs[0].AcquisitionDeadline()
					nw.DownAll()
					nw.UpAll()
					k.eventually(func() bool { return time.Now().After(until) }, "the lock is over")
					return result
				}}), kgo.Dialer(nw.Dial))
				k.produce(3)
				k.eventually(func() bool { return len(k.read(k.letters)) == 3 }, "all are dead letters")
				require.NoError(k, w.stop())
				k.nothingLeft()
			}, txntest.KIP1289(txntest.LocksExpire))
		})
	}
}

func TestLockLostBeforeTheCommitInTheLastDelivery(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.config("share.delivery.count.limit", "2")
		k.config("share.record.lock.duration.ms", "2000")
		nw, h := k.network(), new(hooks)
		// The records share their first commit. In the last delivery, each has its own.
		late := nw.Inject(faultnet.Fault{Key: keyTxnShareAcknowledge, Node: faultnet.Any, Times: 4, Action: faultnet.Delay, Delay: 2500 * time.Millisecond})
		cfg := k.exactlyOnce()
		cfg.DeadLetterTopic = k.letters
		k.produce(3)
		w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h)), cfg, only(&task{put: k.mirror}))
		k.eventually(func() bool { return len(h.of("last delivery")) == 3 }, "the last deliveries are reported")
		require.NoError(k, w.stop())
		require.Equal(k, 4, late.Hits())
		require.Empty(k, k.read(k.out))
		require.Equal(k, once("", 0, 3), k.read(k.letters))
		k.nothingLeft()
	}, txntest.KIP1289(txntest.LocksExpire))
}

// The outage that ends the last delivery also prevents the worker from asking for the limit.
func TestDeliveryLimitIsKnownInAnOutage(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.config("share.delivery.count.limit", "2")
		k.config("share.record.lock.duration.ms", "2000")
		nw, h := k.network(), new(hooks)
		cfg := k.atLeastOnce()
		cfg.DeadLetterTopic = k.letters
		w := k.runWarm(cfg, h, only(&task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			until := rs[0].AcquisitionDeadline()
			nw.DownAll()
			k.eventually(func() bool { return time.Now().After(until) }, "the lock is over")
			time.AfterFunc(4*time.Second, nw.UpAll)
			return sharesink.Retriable(errDown)
		}}), kgo.Dialer(nw.Dial))
		k.produce(3)
		k.eventually(func() bool { return len(h.of("last delivery")) > 0 }, "the last delivery is reported")
		require.NoError(k, w.stop())
		require.Equal(k, once("", 0, 3), k.read(k.letters))
		k.nothingLeft()
	})
}

// The commit of the dead letters has no answer for longer than a time limit would allow. The
// worker goes on.
func TestUnknownOutcomeInTheLastDelivery(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		k.config("share.delivery.count.limit", "2")
		k.config("share.record.lock.duration.ms", "2000")
		nw, h := k.network(), new(hooks)
		cfg := k.exactlyOnce()
		cfg.DeadLetterTopic = k.letters
		w := k.runWarm(cfg, h, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if string(rs[0].Value) == "3" {
				return k.mirror(ctx, tc, rs)
			}
			until := rs[0].AcquisitionDeadline()
			nw.DownAll()
			nw.UpAll()
			k.eventually(func() bool { return time.Now().After(until) }, "the lock is over")
			return sharesink.Retriable(errDown)
		}}), kgo.Dialer(nw.Dial))
		unanswered := nw.Inject(faultnet.Fault{Key: int16(kmsg.EndTxn), Node: faultnet.Any, Action: faultnet.CutBefore, Match: func(faultnet.Request) bool {
			time.AfterFunc(0, nw.DownAll)
			time.AfterFunc(7*time.Second, nw.UpAll)
			return true
		}})
		k.produce(3)
		require.NoError(k, unanswered.WaitHits(k.ctx(), 1))
		k.produce(1)
		k.eventually(func() bool { return len(k.read(k.out)) == 1 }, "the next record is done")
		require.NoError(k, w.stop())
		require.Equal(k, once("", 0, 3), k.read(k.letters))
		k.nothingLeft()
	}, txntest.KIP1289(txntest.LocksExpire))
}
