package metrics_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnloop"
	"github.com/ktxn/ktxn/txntest"
)

var errDown = errors.New("the database is down")

// handler takes a second for each record, rejects "bad", and fails "wait" until isUp is set.
type handler struct{ isUp atomic.Bool }

func (h *handler) handle(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error {
	switch text := string(r.Value); {
	case text == "wait" && !h.isUp.Load():
		return txnloop.Retriable(errDown)
	case text == "bad":
		tx.Reject(r, errors.New("unreadable"))
	}
	<-time.After(time.Second)
	return nil
}

func (k *kit) loop(nc *netclient.Client, in txnloop.Source, h *handler) (_ *txnloop.Loop, stop func() error) {
	k.Helper()
	l, err := txnloop.New(nc, in, txnloop.Each(h.handle), txnloop.DeadLetters("letters"), txnloop.MaxRecords(1))
	require.NoError(k, err)
	stop = k.start(l.Run)
	bubble.Pass(20 * time.Second)
	return l, stop
}

var consumerGroup = txnloop.ConsumerGroup("g", []string{"in"})

func TestLoopFromStartToStop(t *testing.T) {
	inBubble(t, func(k *kit) {
		h := new(handler)
		l, stop := k.loop(k.nc, consumerGroup, h)
		k.requireValues(values{
			"loop.ready g": 1, "loop.failing g": 0, "loop.paused g": 0, "loop.blocked_partitions g": 0, "loop.lag g in 0": 0, "loop.lag g in 1": 0,
			"records g": 0, "dead_letters g": 0, "record.retries g": 0, "failures g reset offset": 0, "loop.handler.time g": 0,
		})

		k.input(0, "good", "bad", "wait", "good", "good")
		k.input(1, "good")
		bubble.Pass(20 * time.Second)
		retries := float64(l.Stats().Retries)
		require.Positive(k, retries)
		k.requireValues(values{
			"loop.ready g": 1, "loop.failing g": 1, "loop.blocked_partitions g": 1,
			"loop.lag g in 0": 3, "loop.offset g in 0": 2, "loop.lag g in 1": 0, "loop.offset g in 1": 1,
			"records g": 3, "dead_letters g": 1, "record.retries g": retries, "failures g handle": retries,
		})

		h.isUp.Store(true)
		bubble.Pass(20 * time.Second)
		l.Pause()
		k.requireValues(values{"loop.failing g": 0, "loop.paused g": 1, "loop.blocked_partitions g": 0, "loop.lag g in 0": 0, "records g": 6, "loop.handler.time g": 6})

		require.NoError(k, stop())
		k.collector.OnLoopFailure(txnloop.Failure{Group: "g", Op: "use Tx"}) // a goroutine that the handler left behind
		require.Empty(k, k.keysWith(" g"))
	})
}

func TestLoopInAnOutage(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.loop(k.nc, consumerGroup, new(handler))
		outage := k.cluster.Inject(txntest.Fault{Key: txntest.AnyKey, Node: txntest.AnyNode, Action: txntest.CutBefore, Times: -1})
		bubble.Pass(20 * time.Second)
		k.requireValues(values{"loop.ready g": 0, "loop.failing g": 1, "record.retries g": 0})
		require.Positive(k, k.gather()["failures g poll"])
		outage.Remove()
		bubble.Pass(2 * time.Minute)
		k.requireValues(values{"loop.ready g": 1, "loop.failing g": 0})
	})
}

func TestRevokedPartitionHasNoSeries(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.loop(k.nc, consumerGroup, new(handler))
		require.Len(k, k.keysWith(" g in "), 4)
		k.loop(k.other, consumerGroup, new(handler))
		require.Len(k, k.keysWith(" g in "), 2)
	})
}

func TestLoopsOfOneGroupShareTheirSeries(t *testing.T) {
	inBubble(t, func(k *kit) {
		_, stopFirst := k.loop(k.nc, consumerGroup, new(handler))
		k.loop(k.client(netclient.WithHooks(k.collector)), consumerGroup, new(handler))
		k.input(0, "good", "wait")
		k.input(1, "good")
		bubble.Pass(20 * time.Second)
		want := values{"loop.ready g": 1, "loop.failing g": 1, "loop.blocked_partitions g": 1, "records g": 2, "loop.lag g in 0": 1, "loop.lag g in 1": 0}
		k.requireValues(want)
		require.NoError(k, stopFirst())
		bubble.Pass(20 * time.Second)
		k.requireValues(want)
	})
}

func TestShareGroupLoopHasNoLag(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.setUpShareGroup()
		require.NoError(k, shareconsumer.CreateClaimLog(k.Context(), k.other, "ktxn-claims", nil))
		k.input(0, "good", "bad", "wait")
		k.loop(k.nc, txnloop.ShareGroup("g", []string{"in"}), new(handler))
		bubble.Pass(2 * time.Minute)
		k.requireValues(values{"loop.ready g": 1, "loop.blocked_partitions g": 1, "records g": 2, "dead_letters g": 1, "lost_locks": 0})
		require.Empty(k, k.keysWith(" g in "))
	})
}

// task fails its first Put, and rejects "bad".
type task struct{ hasFailed bool }

func (*task) Start(context.Context, sharesink.TaskContext) error { return nil }
func (*task) Stop(context.Context) error                         { return nil }

func (t *task) Put(_ context.Context, recs []*shareconsumer.Record) error {
	if !t.hasFailed {
		t.hasFailed = true
		return sharesink.Retriable(errDown)
	}
	errs := make(sharesink.RecordErrors)
	for _, r := range recs {
		if string(r.Value) == "bad" {
			errs[r] = errors.New("unreadable")
		}
	}
	return errs
}

func TestSinkFromStartToStop(t *testing.T) {
	for topic, rejected := range map[string]values{
		"letters": {"dead_letters g": 1, "discarded_records g": 0},
		"":        {"dead_letters g": 0, "discarded_records g": 1},
	} {
		inBubble(t, func(k *kit) {
			k.setUpShareGroup()
			cfg := sharesink.Config{Name: "w", Group: "g", Topics: []string{"in"}, DeadLetterTopic: topic, OnFatal: sharesink.RejectAndContinue}
			w, err := sharesink.New(k.nc, cfg, func() sharesink.Task { return new(task) })
			require.NoError(k, err)
			stop := k.start(w.Run)
			bubble.Pass(20 * time.Second)
			k.requireValues(values{"sink.workers g": 1, "records g": 0, "dead_letters g": 0, "discarded_records g": 0})

			k.input(0, "good", "bad", "good")
			bubble.Pass(time.Minute)
			k.requireValues(values{"records g": 3, "record.retries g": 1})
			k.requireValues(rejected)
			require.Positive(k, k.gather()["failures g put"])
			require.Empty(k, k.keysWith("loop."))

			require.NoError(k, stop())
			require.Empty(k, k.keysWith(" g"))
		})
	}
}
