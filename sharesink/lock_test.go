package sharesink_test

import (
	"context"
	"sync/atomic"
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

func TestLocksAreRenewedDuringPut(t *testing.T) {
	each(t, func(k *kit) {
		const lock = 3 * time.Second // a renewal may be late by a third of it
		k.config("share.record.lock.duration.ms", "3000")
		tk := &task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			first := rs[0].AcquisitionDeadline()
			k.eventually(func() bool { return rs[0].AcquisitionDeadline().After(first.Add(lock)) }, "the locks move on")
			return nil
		}}
		other := new(task)
		h := new(hooks)
		w := k.runWarm(k.atLeastOnce(), h, only(tk))
		k.produce(3)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 3 }, "all is accepted")
		w2 := k.run(k.nc, k.atLeastOnce(), only(other))
		require.NoError(k, w.stop())
		require.NoError(k, w2.stop())
		require.Equal(k, once("", 0, 3), tk.taken)
		require.Empty(k, other.taken)
		require.Empty(k, h.failures)
		k.nothingLeft()
	})
}

func TestLocksAreRenewedInATransaction(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		const lock = 3 * time.Second // a renewal may be late by a third of it
		k.config("share.record.lock.duration.ms", "3000")
		h := new(hooks)
		var slow atomic.Bool
		slow.Store(true)
		w := k.runWarm(k.exactlyOnce(), h, only(&task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if slow.Swap(false) {
				first := rs[0].AcquisitionDeadline()
				k.eventually(func() bool { return rs[0].AcquisitionDeadline().After(first.Add(lock)) }, "the locks move on")
			}
			return k.mirror(ctx, tc, rs)
		}}))
		k.produce(10)
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 10 }, "all is committed")
		require.NoError(k, w.stop())
		require.Equal(k, once("out ", 0, 10), k.read(k.out))
		k.nothingLeft()
	}, txntest.KIP1289(txntest.LocksExpire))
}

func TestLeaderMovesBeforeTheCommit(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		require.NoError(k, k.emb.MoveLeader(k.in, 0, 0))
		h := new(hooks)
		moved := false
		tk := &task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if !moved {
				moved = true
				if err := k.emb.MoveLeader(k.in, 0, 1); err != nil {
					return err
				}
			}
			return k.mirror(ctx, tc, rs)
		}}
		w := k.runWarm(k.exactlyOnce(), h, only(tk))
		k.produce(5)
		k.eventually(func() bool { a, _, _ := h.sum(); return a >= 5 }, "all is accepted in the end")
		require.NoError(k, w.stop())
		require.Equal(k, once("out ", 0, 5), k.read(k.out))
		require.LessOrEqual(k, len(h.of("commit")), 2, "the locks with the old leader are not tried again and again")
		k.nothingLeft()
	}, txntest.NumBrokers(3), txntest.KIP1289(txntest.LocksExpire))
}

func TestNoRenewalsAreReportedDuringPut(t *testing.T) {
	runOn(t, kafka41, 1, func(k *kit) {
		k.config("share.record.lock.duration.ms", "9000") // the hook is told when two thirds are over
		k.produce(3)
		h := new(hooks)
		tk := &task{put: func(context.Context, sharesink.TaskContext, []*shareconsumer.Record) error {
			k.eventually(func() bool { return len(h.of("renew")) > 0 }, "the hook is told while Put runs")
			return nil
		}}
		w := k.run(k.client(netclient.WithHooks(h)), k.atLeastOnce(), only(tk))
		k.eventually(func() bool { a, _, _ := h.sum(); return a == 3 }, "all is accepted before the locks are over")
		require.NoError(k, w.stop())
		require.Len(k, h.failures, 1)
		require.ErrorIs(k, h.failures[0].Err, shareconsumer.ErrRenewUnsupported)
		require.False(k, h.failures[0].Fatal)
	})
}

// Each task finds out by itself. Records whose locks expire are delivered again.
func TestNoRenewalsAreReportedOnce(t *testing.T) {
	const tasks = 3
	runOn(t, embedded, tasks, func(k *kit) {
		k.config("share.record.lock.duration.ms", "2000") // a renewal may be late by a third of it
		k.config("share.delivery.count.limit", "10")
		nw, h, l := k.network(), new(hooks), new(testkit.Log)
		noRenewals(nw)
		cfg := k.atLeastOnce()
		cfg.Tasks = tasks
		cfg.Consumer["max.poll.records"] = "1"
		late := make(chan struct{}, tasks)
		w := k.run(k.client(kgo.Dialer(nw.Dial), netclient.WithHooks(h), kgo.WithLogger(l)), cfg, func() sharesink.Task {
			first := true
			return &task{put: func(_ context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
				if first {
					first = false
					until := rs[0].AcquisitionDeadline()
					k.eventually(func() bool { return time.Now().After(until) }, "the lock is over")
					late <- struct{}{}
				}
				return nil
			}}
		})
		k.produce(tasks)
		ctx := k.ctx()
		for n := 0; n < tasks; k.produce(1) { // until each task has been late once
			select {
			case <-late:
				n++
			case <-ctx.Done():
				require.Fail(k, "a task is not given a record")
			case <-time.After(100 * time.Millisecond):
			}
		}
		k.eventually(func() bool { a, _, _ := h.sum(); return a >= k.sent }, "nothing is lost")
		require.NoError(k, w.stop())
		require.Len(k, h.of("renew"), 1)
		require.ErrorIs(k, h.of("renew")[0].Err, shareconsumer.ErrRenewUnsupported)
		require.Zero(k, l.Count("locks cannot be renewed; the group redelivers records that are held too long, unless they are finished or at its delivery limit"), "the consumers leave it to the worker")
		k.nothingLeft()
	})
}

// noRenewals makes brokers out of which no lock can be renewed, as Kafka 4.1 is one.
func noRenewals(nw *faultnet.Net) {
	nw.Inject(faultnet.Fault{
		Key: int16(kmsg.ApiVersions), Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Rewrite,
		Edit: func(_ kmsg.Request, r kmsg.Response) {
			v := r.(*kmsg.ApiVersionsResponse)
			for i, key := range v.ApiKeys {
				if key.ApiKey == int16(kmsg.ShareFetch) || key.ApiKey == int16(kmsg.ShareAcknowledge) {
					v.ApiKeys[i].MaxVersion = 1
				}
			}
		},
	})
}
