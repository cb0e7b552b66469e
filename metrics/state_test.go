package metrics_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/bubble"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/producer"
	"github.com/ktxn/ktxn/state"
	"github.com/ktxn/ktxn/txnloop"
)

// keyed writes a record with the value "value" for each key to partition 0 of the input.
func (k *kit) keyed(keys ...string) {
	k.Helper()
	cl, err := kgo.NewClient(append(k.cluster.Opts(), kgo.RecordPartitioner(kgo.ManualPartitioner()))...)
	require.NoError(k, err)
	defer cl.Close()
	for _, key := range keys {
		require.NoError(k, cl.ProduceSync(k.Context(), &kgo.Record{Topic: "in", Key: []byte(key), Value: []byte("value")}).FirstErr())
	}
}

// tableLoop runs a loop that stores each record's value in a table with the changelog "log".
func (k *kit) tableLoop() (stop func() error) {
	k.Helper()
	table := state.NewTable("log", state.Bytes())
	require.NoError(k, table.CreateChangelog(k.Context(), k.other, "in"))
	store := func(_ context.Context, tx *txnloop.Tx, r *kgo.Record) error { return table.Set(tx, r, r.Value) }
	l, err := txnloop.New(k.nc, consumerGroup, txnloop.Each(store), table.Opt())
	require.NoError(k, err)
	stop = k.start(l.Run)
	bubble.Pass(20 * time.Second)
	return stop
}

func TestLoopWithoutATableHasNoSeriesOfOne(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.loop(k.nc, consumerGroup, new(handler))
		require.Len(k, k.keysWith("loop.lag"), 2)
		require.Empty(k, k.keysWith("table"))
		require.Empty(k, k.keysWith("restore"))
	})
}

func TestTableFromStalledRestoreToStop(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.keyed("a", "b")
		require.NoError(k, k.tableLoop()())

		blocker := k.session(k.other, "blocker")
		require.NoError(k, blocker.Begin(k.Context()))
		p, err := producer.For(blocker, kgo.RecordPartitioner(kgo.ManualPartitioner()))
		require.NoError(k, err)
		require.NoError(k, p.ProduceSync(k.Context(), &kgo.Record{Topic: "log", Key: []byte("x")}).FirstErr())
		k.keyed("c")
		stop := k.tableLoop()
		k.requireValues(values{
			"table.restoring g in 0": 1, "table.restore.remaining g in 0": 1, "table.keys g in 0": 2, "table.size g in 0": 12,
			"table.restoring g in 1": 0, "table.restore.remaining g in 1": 0, "table.keys g in 1": 0, "table.size g in 1": 0,
			// The alert rules and their runbooks depend on how the loop's other series look meanwhile.
			"loop.ready g": 1, "loop.failing g": 1, "loop.lag g in 0": 1, "loop.offset g in 0": 2,
		})
		require.Positive(k, k.gather()["failures g restore"])

		require.NoError(k, blocker.Abort(k.Context()))
		bubble.Pass(20 * time.Second)
		k.requireValues(values{
			"table.restoring g in 0": 0, "table.restore.remaining g in 0": 0, "table.keys g in 0": 3, "table.size g in 0": 18, "loop.failing g": 0,
		})
		require.NoError(k, stop())
		require.Empty(k, k.keysWith("table"))
	})
}

func TestRestoreIsVisibleBeforeItKnowsItsEnd(t *testing.T) {
	inBubble(t, func(k *kit) {
		require.NoError(k, state.NewTable("log", state.Bytes()).CreateChangelog(k.Context(), k.other, "in"))
		online, err := k.cluster.TakeOffline("log", 0) // before the loop can cache its leader
		require.NoError(k, err)
		defer online()
		k.tableLoop()
		k.requireValues(values{"table.restoring g in 0": 1, "table.restore.remaining g in 0": 0})
	})
}

func (k *kit) view(nc *netclient.Client, topic string) *state.View[[]byte] {
	k.Helper()
	v, err := state.NewView(nc, topic, state.Bytes())
	require.NoError(k, err)
	return v
}

const staleness = "view.staleness in"

func TestViewIsStaleOnlyDuringAnOutage(t *testing.T) {
	inBubble(t, func(k *kit) {
		k.keyed("a", "b", "a")
		k.start(k.view(k.nc, "in").Run)
		for range 20 {
			bubble.Pass(7 * time.Second)
			require.LessOrEqual(k, k.gather()[staleness], 10.0, "an idle topic")
		}
		k.requireValues(values{"view.loaded in": 1, "view.failing in": 0, "view.keys in": 2, "view.size in": 12})

		online, err := k.cluster.TakeOffline("in", 1)
		require.NoError(k, err)
		bubble.Pass(time.Minute)
		require.InDelta(k, 65, k.gather()[staleness], 5)
		k.requireValues(values{"view.loaded in": 1, "view.failing in": 1, "view.keys in": 2})

		online()
		bubble.Pass(20 * time.Second)
		require.LessOrEqual(k, k.gather()[staleness], 10.0)
		k.requireValues(values{"view.failing in": 0})
	})
}

func TestViewThatNeverLoadsIsStaleSinceRunBegan(t *testing.T) {
	inBubble(t, func(k *kit) {
		online, err := k.cluster.TakeOffline("in", 1)
		require.NoError(k, err)
		defer online()
		v := k.view(k.nc, "in")
		bubble.Pass(time.Hour)
		require.Empty(k, k.keysWith("view"))
		k.start(v.Run)
		bubble.Pass(time.Minute)
		k.requireValues(values{"view.loaded in": 0, "view.failing in": 1, staleness: 60})
	})
}

func TestSeriesOfAViewExistWhileItRuns(t *testing.T) {
	inBubble(t, func(k *kit) {
		v := k.view(k.nc, "in")
		for range 2 {
			stop := k.start(v.Run)
			bubble.Pass(time.Second)
			require.ErrorIs(k, v.Run(k.Context()), state.ErrRunning)
			require.Len(k, k.keysWith("view"), 5)
			require.NoError(k, stop())
			require.Empty(k, k.keysWith("view"))
		}
	})
}

// fixedView has a status that never changes.
type fixedView struct{ status state.ViewStatus }

func (*fixedView) Topic() string              { return "in" }
func (v *fixedView) Status() state.ViewStatus { return v.status }

func TestWorstViewOfATopicDecidesAndSizesAddUp(t *testing.T) {
	inBubble(t, func(k *kit) {
		loading := &fixedView{state.ViewStatus{Keys: 1, Bytes: 10, Err: errors.New("no leader")}}
		k.collector.OnViewStart(loading)
		bubble.Pass(time.Minute)
		k.collector.OnViewStart(&fixedView{state.ViewStatus{Loaded: true, Keys: 2, Bytes: 20, SyncedAt: time.Now().Add(-time.Second)}})
		k.requireValues(values{"view.loaded in": 0, "view.failing in": 1, staleness: 60, "view.keys in": 3, "view.size in": 30})
		k.collector.OnViewStop(loading, nil)
		k.requireValues(values{"view.loaded in": 1, "view.failing in": 0, staleness: 1, "view.keys in": 2, "view.size in": 20})
	})
}

// stopHook is a state.HookRun.
type stopHook struct{ onStop func(state.AnyView, error) }

func (*stopHook) OnViewStart(state.AnyView)               {}
func (h *stopHook) OnViewStop(v state.AnyView, err error) { h.onStop(v, err) }

func TestFailedViewCannotRunAgainUntilItsHooksKnowOfTheStop(t *testing.T) {
	inBubble(t, func(k *kit) {
		hook := new(stopHook)
		v := k.view(k.client(netclient.WithHooks(hook, k.collector)), "missing")
		var reported, again error
		hook.onStop = func(stopped state.AnyView, err error) {
			require.Same(k, v, stopped)
			hook.onStop = func(state.AnyView, error) {}
			reported, again = err, v.Run(k.Context())
		}
		err := v.Run(k.Context())
		require.ErrorIs(k, err, kerr.UnknownTopicOrPartition)
		require.Equal(k, err, reported)
		require.ErrorIs(k, again, state.ErrRunning)
		require.Empty(k, k.keysWith("view"))
	})
}
