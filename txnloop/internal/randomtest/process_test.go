package randomtest_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/netclient"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/state"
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

	isConcurrent bool

	// These are guarded by world.mu.
	stoppedAt, pausedAt time.Time
	idleAt              time.Time // when Status first showed no running call in this pause
	hangsUntil          time.Time
	wasMisused          bool // in the current Run
	isRunning           bool // according to HookRun
	reported            txnloop.Stats
}

func (w *world) start(slot int) { w.launch(slot, (*process).handler) }

// startWith starts the only process of a test that has its own handler.
func (w *world) startWith(h txnloop.Handler) *process {
	w.launch(0, func(*process) txnloop.Handler { return h })
	return w.slots[0]
}

func (w *world) launch(slot int, handler func(*process) txnloop.Handler) {
	ctx, cancel := context.WithCancel(context.Background())
	p := &process{
		world: w, name: fmt.Sprint("process ", len(w.processes)), cancel: cancel, exited: make(chan struct{}),
		net: w.newNet(),
	}
	nc, err := w.cluster.NewClient(kgo.Dialer(p.net.Dial), kgo.WithLogger(p), netclient.WithHooks(p))
	require.NoError(w.t, err)
	p.loop, err = use(w.seen, txnloop.New)(nc, w.source(slot), handler(p), p.drawOwnOptions()...)
	require.NoError(w.t, err)
	w.processes, w.slots[slot] = append(w.processes, p), p
	p.logf("starts in slot %d", slot)
	go func() {
		defer close(p.exited)
		defer nc.Close()
		for p.run(ctx) != nil && !w.t.Failed() && wait.Sleep(ctx, 100*time.Millisecond) {
			w.seen.add(runRepeated)
		}
	}()
}

func (w *world) newNet() *faultnet.Net {
	n := faultnet.New(faultnet.WithDialer(w.dial), faultnet.WithoutLog())
	if w.roundTrip > 0 { // otherwise commits take no time, and nothing overlaps them
		n.Inject(faultnet.Fault{Key: faultnet.Any, Node: faultnet.Any, Times: faultnet.Forever, Action: faultnet.Delay, Delay: w.roundTrip})
	}
	return n
}

// drawOwnOptions mixes processes that commit past gaps with those that only have to respect them.
func (p *process) drawOwnOptions() []txnloop.Opt {
	opts := slices.Clip(p.opts)
	p.isConcurrent = p.concurrency > 1
	switch {
	case p.gaps == inAllProcesses, p.gaps == inSomeProcesses && len(p.processes)%2 == 0:
		p.logf("has CommitPastGaps")
		return append(opts, use(p.seen, txnloop.CommitPastGaps)())
	case p.gaps == inSomeProcesses && p.oneIn(2):
		p.logf("has no Concurrency")
		p.isConcurrent = false
		return append(opts, txnloop.Concurrency(1))
	}
	return opts
}

// run runs the loop, and checks when and why it ends.
func (p *process) run(ctx context.Context) error {
	err := use(p.seen, p.loop.Run)(ctx)
	p.logf("Run returns %v", err)
	stats := use(p.seen, p.loop.Stats)()
	isUnseenDrop := p.isUnseenDrop(err)
	if isUnseenDrop {
		p.recoverDrops(ctx)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.seen.add(runEnded)
	}
	isStuck := errors.Is(err, txnloop.ErrStuck) && time.Since(p.hangsUntil) <= stopAllowance
	// A stop may leave no time for the dead letters of a last delivery. The finder writes them later.
	e, _ := errors.AsType[*txnloop.Error](err)
	isDropped := e != nil && e.Op == "last delivery" && p.lowDeliveryLimit && ctx.Err() != nil
	switch {
	case err == nil && ctx.Err() == nil:
		p.errorf("Run returns nil although its context is not done")
	case errors.Is(err, state.ErrMismatch):
		p.errorf("Run ends with a mismatch although nobody has touched the offsets or the changelog: %v", err)
	case err != nil && !p.wasMisused && !isStuck && !isDropped && !isUnseenDrop:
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

// isUnseenDrop reports whether Run has asked an operator about passed records, and has had a reason. At a delivery
// limit of 2, one lost response is enough for the group to drop a record that no member has received twice.
func (p *process) isUnseenDrop(err error) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	asksOperator := errors.Is(err, shareconsumer.ErrClaimLogConfig) && strings.Contains(err.Error(), "ktxn claims recover")
	return asksOperator && p.lowDeliveryLimit && p.mayHaveLostFetch
}

// recoverDrops follows "Skipping records" in docs/reference/claim-log.md. If a fault makes it fail, the next Run asks again.
func (p *process) recoverDrops(ctx context.Context) {
	nc, err := p.cluster.NewClient()
	if err != nil {
		p.errorf("the operator has no client: %v", err)
		return
	}
	defer nc.Close()
	for _, topic := range p.topics {
		err := shareconsumer.MarkDropped(ctx, nc, claimTopic, group, topic)
		p.logf("an operator recovers the records of %s: %v", topic, err)
	}
}

// noteIdle polls Status during a pause. The caller holds world.mu.
func (p *process) noteIdle() {
	if !p.pausedAt.IsZero() && p.idleAt.IsZero() && p.loop.Status().Running == 0 {
		p.idleAt = time.Now()
	}
}

// checkStart checks a call that begins against Pause and Status. The caller holds world.mu.
func (p *process) checkStart(c *call) {
	if n := p.loop.Status().Running; n < 1 || n > p.members*p.concurrency {
		p.errorf("call %d begins, and Status.Running is %d", c.number, n)
	}
	switch {
	case p.pausedAt.IsZero() || !time.Now().After(p.pausedAt):
	case !p.isConcurrent || p.kind.share || time.Since(p.pausedAt) > p.handlerTimeout:
		p.errorf("call %d begins while the loop is paused, and not to close a gap", c.number)
	case !p.idleAt.IsZero() && time.Now().After(p.idleAt):
		p.errorf("call %d begins in a pause, after Status.Running was 0", c.number)
	}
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

// closeNet follows the exit of the network's owner.
func (w *world) closeNet(net *faultnet.Net, owner string) {
	synctest.Wait()
	if n := net.Conns(); n > 0 {
		w.errorf("%s has left %d connections open", owner, n)
	}
	net.Close()
}

func (p *process) logf(format string, args ...any) { p.world.logf(p.name+": "+format, args...) }

func (p *process) errorf(format string, args ...any) { p.world.errorf(p.name+": "+format, args...) }

func (*process) Level() kgo.LogLevel { return kgo.LogLevelWarn }

func (p *process) Log(_ kgo.LogLevel, msg string, keyvals ...any) {
	if msg != "loop failure" { // OnLoopFailure gets all of them
		p.logf("%s %v", msg, keyvals)
	}
	for _, v := range keyvals {
		if err, ok := v.(error); ok && errors.Is(err, state.ErrMismatch) { // with AcceptOffsets, Run continues
			p.errorf("logs a mismatch: %v", err)
		}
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
	if f.Op == "handle" && errors.Is(f.Err, txnloop.Postpone(0)) {
		p.errorf("a postponement is reported as a failure: %v", f.Err)
	}
}
