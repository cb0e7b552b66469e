package sharesink_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/sharesink"
	"github.com/ktxn/ktxn/txnsession"
)

func TestStopWaitsForPut(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		cfg.StopTimeout, cfg.CommitInterval = 20*time.Second, time.Hour
		entered, leave := make(chan struct{}), make(chan struct{})
		tk := &task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			close(entered)
			<-leave
			return k.mirror(ctx, tc, rs)
		}}
		w := k.runWarm(cfg, new(hooks), only(tk))
		k.produce(5)
		<-entered
		w.cancel()
		close(leave)
		require.NoError(k, w.wait())
		require.Equal(k, 1, tk.stopped)
		require.Equal(k, once("out ", 0, 5), k.read(k.out))
		k.nothingLeft()
	})
}

func TestStopReleasesUnfinishedRecordsAtOnce(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		cfg.StopTimeout = 50 * time.Millisecond
		entered := make(chan struct{})
		h := new(hooks)
		tk := &task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if cfg.Mode == sharesink.ExactlyOnce {
				_ = k.mirror(ctx, tc, rs)
			}
			close(entered)
			<-ctx.Done()
			return ctx.Err()
		}}
		w := k.runWarm(cfg, h, only(tk))
		k.produce(5)
		<-entered
		require.NoError(k, w.stop())
		require.Equal(k, 1, tk.stopped)
		require.Len(k, h.of("put"), 1)
		require.False(k, h.of("put")[0].Fatal)
		require.Equal(k, 5, h.of("put")[0].Records)
		require.Empty(k, k.read(k.out))

		began := time.Now()
		cfg.StopTimeout = 0 // the default: there is time for the answer to its last commit
		w2 := k.run(k.nc, cfg, only(&task{put: k.mirror}))
		k.eventually(func() bool { return len(k.read(k.out)) == 5 }, "another worker gets them")
		require.Less(k, time.Since(began), 25*time.Second, "without waiting for the locks, which last 30 s")
		require.NoError(k, w2.stop())
		require.Equal(k, once("out ", 0, 5), k.read(k.out))
	})
}

// The context of Put ends, and Put returns RecordErrors: the other records are taken,
// and must not be put again.
func TestStopCommitsWhatPutHasTaken(t *testing.T) {
	bothModes(t, func(k *kit, cfg sharesink.Config) {
		cfg.StopTimeout, cfg.CommitInterval = 50*time.Millisecond, time.Hour
		entered := make(chan struct{})
		first := &task{put: func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if err := k.mirror(ctx, tc, rs[:len(rs)-1]); err != nil {
				return err
			}
			close(entered)
			<-ctx.Done()
			return sharesink.RecordErrors{rs[len(rs)-1]: ctx.Err()}
		}}
		h := new(hooks)
		w := k.runWarm(cfg, h, only(first))
		k.produce(10)
		<-entered
		require.NoError(k, w.stop())
		require.Len(k, h.of("put"), 1)
		require.Equal(k, 1, h.of("put")[0].Records)
		require.Equal(k, once("out ", 0, 9), k.read(k.out))

		cfg.StopTimeout, cfg.CommitInterval = 0, 0
		w2 := k.run(k.nc, cfg, only(&task{put: k.mirror}))
		k.eventually(func() bool { return len(k.read(k.out)) == 10 }, "the last one is done by another worker")
		require.NoError(k, w2.stop())
		require.Equal(k, once("out ", 0, 10), k.read(k.out))
		k.nothingLeft()
	})
}

func TestStopFlushesWhatPutHasTaken(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		cfg.StopTimeout, cfg.CommitInterval = 50*time.Millisecond, time.Hour
		entered := make(chan struct{})
		put := func(ctx context.Context, _ sharesink.TaskContext, rs []*shareconsumer.Record) error {
			close(entered)
			<-ctx.Done()
			return sharesink.RecordErrors{rs[len(rs)-1]: ctx.Err()}
		}
		flush := func(ctx context.Context, tc sharesink.TaskContext, rs []*shareconsumer.Record) error {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return k.mirror(ctx, tc, rs[:len(rs)-1])
		}
		w := k.runWarm(cfg, new(hooks), only(&bufferingTask{task: &task{put: put}, flush: flush}))
		k.produce(10)
		<-entered
		require.NoError(k, w.stop())
		require.Equal(k, once("out ", 0, 9), k.read(k.out))
		k.redelivered(1)
	})
}

func TestStuckPutIsLeftBehind(t *testing.T) {
	bothModesOn(t, onlyEmbedded, func(k *kit, cfg sharesink.Config) {
		cfg.StopTimeout = 50 * time.Millisecond
		k.produce(1)
		entered, leave, left := make(chan struct{}), make(chan struct{}), make(chan struct{})
		late := make(chan error, 1)
		tk := &task{put: func(_ context.Context, tc sharesink.TaskContext, _ []*shareconsumer.Record) error {
			defer close(left)
			close(entered)
			<-leave
			if cfg.Mode == sharesink.ExactlyOnce {
				tc.Produce(context.Background(), &kgo.Record{Topic: k.out}, func(_ *kgo.Record, err error) { late <- err })
			}
			return nil
		}}
		w := k.run(k.nc, cfg, only(tk))
		<-entered
		err := w.stop()
		require.ErrorIs(k, err, sharesink.ErrStuck)
		require.Zero(k, tk.stopped)
		close(leave)
		<-left
		if cfg.Mode == sharesink.ExactlyOnce {
			require.ErrorIs(k, <-late, txnsession.ErrClosed, "what it produces now is in no transaction")
		}
		second := new(task)
		w2 := k.run(k.nc, cfg, only(second))
		k.eventually(func() bool { return second.count() == 1 }, "another worker gets the record")
		require.NoError(k, w2.stop())
	})
}

func TestStuckNewTaskIsLeftBehind(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		entered, leave, left := make(chan struct{}), make(chan struct{}), make(chan struct{})
		w := k.run(k.nc, k.atLeastOnce(), func() sharesink.Task {
			defer close(left)
			close(entered)
			<-leave
			return new(task)
		})
		<-entered
		require.ErrorIs(k, w.stop(), sharesink.ErrStuck)
		close(leave)
		<-left
	})
}

func TestErrorsOfStartAndStop(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		h := new(hooks)
		cause := errors.New("no database")
		tk := &task{start: func(context.Context) error { return cause }}
		err := k.run(k.client(netclient.WithHooks(h)), k.atLeastOnce(), only(tk)).wait()
		require.ErrorIs(k, err, cause)
		require.Zero(k, tk.stopped, "what was not started is not stopped")
		require.Len(k, h.of("start"), 1)

		starting := make(chan struct{}, 1)
		stopOnceStarting := func(tk *task) error {
			w := k.run(k.nc, k.atLeastOnce(), only(tk))
			<-starting
			return w.stop()
		}
		start := func(context.Context) error { starting <- struct{}{}; return nil }
		require.ErrorIs(k, stopOnceStarting(&task{start: start, stop: func(context.Context) error { return cause }}), cause)

		start = func(ctx context.Context) error { starting <- struct{}{}; <-ctx.Done(); return context.Cause(ctx) }
		require.NoError(k, stopOnceStarting(&task{start: start}), "a start that was told to end")
	})
}

func TestStopWithACauseIsNoError(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		for _, reason := range []func(context.Context) error{context.Context.Err, context.Cause} {
			started := make(chan struct{})
			w, err := sharesink.New(k.nc, k.atLeastOnce(), only(&task{start: func(ctx context.Context) error {
				close(started)
				<-ctx.Done()
				return reason(ctx)
			}}))
			require.NoError(k, err)
			ctx, cancel := context.WithCancelCause(k.ctx())
			done := make(chan error, 1)
			go func() { done <- w.Run(ctx) }()
			<-started
			cancel(errors.New("a new version is to be installed"))
			require.NoError(k, <-done)
		}
	})
}

func TestRunAgainAfterATaskFailed(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		cfg := k.atLeastOnce()
		cfg.Tasks, cfg.Task = 2, map[string]string{"url": "x"}
		n, started := 0, make(chan struct{}, 2)
		var tasks []*task
		w, err := sharesink.New(k.nc, cfg, func() sharesink.Task {
			tk := new(task)
			n++
			switch {
			case n == 2:
				tk.start = func(context.Context) error { return errors.New("the second") }
			case n > 2:
				tk.start = func(context.Context) error { started <- struct{}{}; return nil }
			}
			tasks = append(tasks, tk)
			return tk
		})
		require.NoError(k, err)
		err = w.Run(k.ctx())
		require.ErrorContains(k, err, "the second")
		require.NotContains(k, err.Error(), "\n", "the other one is no error")

		ctx, cancel := context.WithCancel(k.ctx())
		done := make(chan error, 1)
		go func() { done <- w.Run(ctx) }()
		<-started
		require.ErrorIs(k, w.Run(ctx), sharesink.ErrRunning)
		cancel()
		require.NoError(k, <-done)
		for _, tk := range tasks {
			if tk.tc != nil {
				require.Equal(k, "x", tk.tc.Config().Task["url"])
				require.Equal(k, time.Second*5, tk.tc.Config().StopTimeout, "defaults are filled in")
			}
		}
	})
}

func TestClosedNetclientEndsTheWorker(t *testing.T) {
	runOn(t, embedded, 1, func(k *kit) {
		nc := k.client()
		w := k.run(nc, k.atLeastOnce(), only(new(task)))
		nc.Close()
		require.ErrorIs(k, w.wait(), kgo.ErrClientClosed)
	})
}
