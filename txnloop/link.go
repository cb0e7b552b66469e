package txnloop

import (
	"context"
	"sync"

	"github.com/ktxn/ktxn/internal/loop/loopcall"
)

// link returns the description of a Run for linked handlers, or nil if the group is made up for a test. The errors of
// the tasks that those handlers start go to failed. stop cancels the tasks and waits for them.
func (l *Loop) link(ctx context.Context, failed chan<- error) (_ *loopcall.Loop, stop func()) {
	if ctx.Value(loopcall.MadeUpGroup{}) != nil {
		return nil, func() {}
	}
	tasks := &linkedTasks{failed: failed, started: make(map[any]bool)}
	tasks.ctx, tasks.cancel = context.WithCancel(ctx)
	loop := &loopcall.Loop{
		Transport:      l.tc,
		Group:          l.group,
		IsShareGroup:   l.isShareGroup,
		RetryFor:       l.cfg.retryFor,
		HandlerTimeout: l.cfg.handlerTimeout,
		IsInOrder:      !l.isShareGroup && l.cfg.concurrency == 1,
		TimeLimit:      l.cfg.timeLimit(),
		Go:             tasks.start,
	}
	return loop, tasks.stop
}

// linkedTasks runs the background tasks that linked handlers start during one Run.
type linkedTasks struct {
	ctx    context.Context
	cancel context.CancelFunc
	failed chan<- error // receives the errors of tasks until ctx is done

	mu      sync.Mutex   // guards started, and keeps a call that outlives Run from starting a task after stop
	started map[any]bool // the keys of the tasks that have been started
	running sync.WaitGroup
}

// start implements loopcall.Loop.Go.
func (t *linkedTasks) start(key any, task func(context.Context) error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.started[key] || t.ctx.Err() != nil {
		return
	}
	t.started[key] = true
	t.running.Go(func() {
		if err := task(t.ctx); err != nil {
			select {
			case t.failed <- err:
			case <-t.ctx.Done():
			}
		}
	})
}

// stop cancels the tasks and waits for them.
func (t *linkedTasks) stop() {
	t.mu.Lock()
	t.cancel()
	t.mu.Unlock()
	t.running.Wait()
}
