package randomtest_test

import (
	"context"
	"errors"
	"fmt"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/txnloop"
)

// stopAllowance is how much longer than StopTimeout Run may take to return.
const stopAllowance = 12 * time.Second

// process is a loop with a network and a netclient of its own.
type process struct {
	*world

	name   string
	net    *faultnet.Net
	loop   *txnloop.Loop
	cancel context.CancelFunc
	exited chan struct{}

	// These are guarded by world.mu.
	stoppedAt, pausedAt time.Time
	hangsUntil          time.Time
	wasMisused          bool // in the current Run
	isRunning           bool // according to HookRun
	reported            txnloop.Stats
}

func (w *world) start(slot int) {
	ctx, cancel := context.WithCancel(context.Background())
	p := &process{
		world: w, name: fmt.Sprint("process ", len(w.processes)), cancel: cancel, exited: make(chan struct{}),
		net: faultnet.New(faultnet.WithDialer(w.dial), faultnet.WithoutLog()),
	}
	if w.roundTrip > 0 { // otherwise commits take no time, and nothing overlaps them
		p.net.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: w.roundTrip})
	}
	nc, err := w.cluster.NewClient(kgo.Dialer(p.net.Dial), kgo.WithLogger(p), netclient.WithHooks(p))
	require.NoError(w.t, err)
	p.loop, err = use(w.seen, txnloop.New)(nc, w.source(slot), p.handler(), w.opts...)
	require.NoError(w.t, err)
	w.processes, w.slots[slot] = append(w.processes, p), p
	p.logf("starts in slot %d", slot)
	go func() {
		defer close(p.exited)
		defer nc.Close()
		for p.run(ctx) != nil && !w.t.Failed() && sleep(ctx, 100*time.Millisecond) {
			w.seen.add(runRepeated)
		}
	}()
}

// run runs the loop, and checks when and why it ends.
func (p *process) run(ctx context.Context) error {
	err := use(p.seen, p.loop.Run)(ctx)
	p.logf("Run returns %v", err)
	stats := use(p.seen, p.loop.Stats)()
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.seen.add(runEnded)
	}
	isStuck := errors.Is(err, txnloop.ErrStuck) && time.Since(p.hangsUntil) <= stopAllowance
	// A stop may leave no time for the dead letters of a last delivery. DeadLetterDropped writes them later.
	e, _ := errors.AsType[*txnloop.Error](err)
	isDropped := e != nil && e.Op == "last delivery" && p.lowDeliveryLimit && ctx.Err() != nil
	switch {
	case err == nil && ctx.Err() == nil:
		p.errorf("Run returns nil although its context is not done")
	case err != nil && !p.wasMisused && !isStuck && !isDropped:
		p.errorf("Run ends although nobody has to act: %v", err)
	case !p.stoppedAt.IsZero() && time.Since(p.stoppedAt) > p.stopTimeout+stopAllowance:
		p.errorf("Run has taken %v to stop", time.Since(p.stoppedAt))
	case p.isRunning:
		p.errorf("Run returns without OnLoopStop")
	case stats.Records != p.reported.Records || stats.DeadLetters != p.reported.DeadLetters:
		p.errorf("Stats is %+v, but HookCommit has reported %+v", stats, p.reported)
	}
	p.wasMisused = p.wasMisused && isStuck // a call that was left behind belongs to no Run
	return err
}

// stop cancels Run, and does not wait for it.
func (p *process) stop() {
	p.update(func() {
		if p.stoppedAt.IsZero() {
			p.stoppedAt = time.Now()
		}
	})
	p.cancel()
}

func (p *process) awaitExit() {
	select {
	case <-p.exited:
	case <-time.After(patience):
		p.errorf("does not exit: %+v", p.loop.Status())
		p.t.FailNow()
	}
}

// close follows the exit.
func (p *process) close() {
	synctest.Wait()
	if n := p.net.Conns(); n > 0 {
		p.errorf("has left %d connections open", n)
	}
	p.net.Close()
}

func (p *process) logf(format string, args ...any) { p.world.logf(p.name+": "+format, args...) }

func (p *process) errorf(format string, args ...any) { p.world.errorf(p.name+": "+format, args...) }

func (*process) Level() kgo.LogLevel { return kgo.LogLevelWarn }

func (p *process) Log(_ kgo.LogLevel, msg string, keyvals ...any) {
	if msg != "loop failure" { // OnLoopFailure gets all of them
		p.logf("%s %v", msg, keyvals)
	}
}

func (p *process) OnLoopStart(l *txnloop.Loop) {
	p.seen.add("OnLoopStart")
	p.update(func() { p.isRunning = true })
	if err := l.Run(context.Background()); !errors.Is(err, txnloop.ErrRunning) {
		p.errorf("a second Run returns %v", err)
	}
}

func (p *process) OnLoopStop(*txnloop.Loop, error) {
	p.seen.add("OnLoopStop")
	p.update(func() { p.isRunning = false })
}

func (p *process) OnLoopCommit(c txnloop.Commit) {
	p.seen.add("OnLoopCommit")
	p.logf("member %d commits %d records, %d dead letters", c.Member, c.Records, c.DeadLetters)
	name := use(p.seen, p.loop.Group)()
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.isRunning || c.Group != name {
		p.errorf("%+v is reported outside of Run, or for another group than %q", c, name)
	}
	p.reported.Records += int64(c.Records)
	p.reported.DeadLetters += int64(c.DeadLetters)
}

func (p *process) OnLoopFailure(f txnloop.Failure) {
	p.seen.add("OnLoopFailure")
	p.logf("member %d: %s has failed for %d records: %v", f.Member, f.Op, f.Records, f.Err)
}
