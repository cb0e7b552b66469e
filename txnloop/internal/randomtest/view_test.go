package randomtest_test

import (
	"context"
	"sync"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/state"
)

// viewer is a process with a view of the changelog. It notes what the view shows, which is checked once it is known
// which calls were committed.
type viewer struct {
	*world

	net  *faultnet.Net
	nc   *netclient.Client
	view *state.View[[]byte]
	stop func() // ends Run and watch, and waits for them

	shown map[string]history // only watch uses it until stop has returned
}

var viewFaults = []fault{cutView, cutView, rerunView, replaceView}

func cutView(w *world) {
	n := w.viewer.net
	w.after(w.cut(w.table.chooser, n, w.viewer.logf), func() {
		n.UpAll()
		n.HealAll()
	})
}

func rerunView(w *world) {
	w.viewer.stop()
	w.viewer.run()
}

// replaceView has a new view load the changelog while transactions are in progress.
func replaceView(w *world) {
	w.viewer.stop()
	w.viewer.newView()
	w.viewer.run()
}

func (w *world) startViewer() {
	v := &viewer{world: w, net: w.newNet(), shown: make(map[string]history)}
	var err error
	v.nc, err = w.cluster.NewClient(kgo.Dialer(v.net.Dial), kgo.WithLogger(v))
	require.NoError(w.t, err)
	v.newView()
	v.run()
	w.viewer = v
	w.t.Cleanup(func() {
		v.stop()
		v.nc.Close()
		w.closeNet(v.net, "the view")
	})
}

func (v *viewer) newView() {
	v.logf("is created")
	var err error
	v.view, err = use(v.seen, state.NewView[[]byte])(v.nc, changelogTopic, v.table.codec)
	require.NoError(v.t, err)
}

func (v *viewer) run() {
	v.logf("runs")
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := use(v.seen, v.view.Run)(ctx); err != nil || ctx.Err() == nil {
			v.errorf("the view's Run returns %v although nobody has to act", err)
		}
	})
	synctest.Wait() // until Run has begun, a view that has run before counts as stopped
	running.Go(func() { v.watch(ctx) })
	v.stop = func() {
		began := time.Now()
		cancel()
		if running.Wait(); time.Since(began) > stopAllowance {
			v.errorf("the view has taken %v to stop", time.Since(began))
		}
	}
}

func (v *viewer) watch(ctx context.Context) {
	for wait.Sleep(ctx, 25*time.Millisecond) {
		if err := v.look(ctx); err != nil && ctx.Err() == nil {
			v.errorf("Range fails: %v", err)
			return
		}
	}
}

// look adds the view's contents to what it has shown.
func (v *viewer) look(ctx context.Context) error {
	contents := make(map[string]value)
	for key := range v.shown {
		contents[key] = noValue
	}
	err := use(v.seen, v.view.Range)(ctx, func(key, data []byte) bool {
		contents[string(key)] = value(data)
		clear(data) // which must not change the view
		return true
	})
	if err != nil {
		return err
	}
	for key, now := range contents {
		if now != v.shown[key].last() {
			v.logf("shows %.100q for key %q", now, key)
			v.shown[key] = append(v.shown[key], now)
		}
	}
	return nil
}

// finish follows the last commit. It stops the view right after Sync, so that the view cannot catch up later.
func (v *viewer) finish() {
	ctx, cancel := context.WithTimeout(v.t.Context(), patience)
	defer cancel()
	began := time.Now()
	require.NoError(v.t, use(v.seen, v.view.Sync)(ctx))
	if status := use(v.seen, v.view.Status)(); !status.Loaded || status.SyncedAt.Before(began) || status.Err != nil {
		v.errorf("after a Sync that began at %v, the view's Status is %+v", began, status)
	}
	v.stop()
	require.NoError(v.t, v.look(ctx))
}

// check checks that the view has shown only committed values, has never gone back to an older one, and equals the model.
func (v *viewer) check(model, logged map[cell]history) {
	committed, keys := make(map[string]history), 0
	for c, want := range model {
		committed[c.key] = logged[c]
		data, exists, err := use(v.seen, v.view.Get)(v.t.Context(), []byte(c.key))
		require.NoError(v.t, err)
		if got, ranged := valueOf(data, exists), v.shown[c.key].last(); got != want.last() || ranged != got {
			v.errorf("after Sync, %v is %q in Get and %q in Range, and should be %q", c, got, ranged, want.last())
		}
		if exists {
			keys++
		}
	}
	for key, shown := range v.shown {
		if !shown.isPartOf(committed[key]) {
			v.errorf("the view has shown %.100q for key %q, whose committed values were %q", shown, key, committed[key])
		}
	}
	if status := v.view.Status(); status.Keys != keys {
		v.errorf("the view has %d keys, and its Status is %+v", keys, status)
	}
}

func (v *viewer) logf(format string, args ...any) { v.world.logf("view: "+format, args...) }

func (*viewer) Level() kgo.LogLevel { return kgo.LogLevelWarn }

func (v *viewer) Log(_ kgo.LogLevel, msg string, keyvals ...any) { v.logf("%s %v", msg, keyvals) }
