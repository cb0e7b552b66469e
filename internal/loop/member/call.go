package member

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/store"
	"github.com/ktxn/ktxn/internal/stack"
)

// call is the driver's state for a call, from its start until it is committed or discarded.
type call struct {
	// cancel cancels the context of the application's call.
	cancel context.CancelCauseFunc
	// joined receives the result of the Write for which join waits. It is nil if the call may not join.
	joined chan error
	// granted has the channel of the call's latest request for room, which a GrantRoom closes.
	granted atomic.Pointer[chan struct{}]
	// output has what the call still held when it returned. It belongs to whoever resets hasOutput: see takeOutput. A call
	// that the scheduler has abandoned may return after it was discarded.
	output    []Output
	hasOutput atomic.Bool
	// discarded is set when the scheduler has dropped the call. If the call is still running then, its
	// own goroutine must discard the output.
	discarded atomic.Bool
	// produced counts the call's output records for the observers.
	produced atomic.Int64
	// writes has what the call has written to the table. It is nil without a table.
	writes *store.Writes
	tail   Tail
}

// ErrUndone is the cause with which the scheduler cancels a call.
var ErrUndone = fmt.Errorf("the call cannot be committed, and its records will be processed again: %w", context.Canceled)

// takeOutput returns the output of a call that has returned. Only the first caller gets it.
func (c *call) takeOutput() []Output {
	isFirst := c.hasOutput.Swap(false)
	if !isFirst {
		return nil
	}
	output := c.output
	c.output = nil
	return output
}

// startCall calls the application in a new goroutine.
//
// Reusing goroutines would be cheaper, but a handler may return with its goroutine still locked to a thread whose state
// it has changed. Go then destroys the thread when the goroutine ends. Nothing tells the member of such a lock, so the
// next call would run on that thread.
func (m *Member[R]) startCall(sc *scheduler.Call[R]) {
	mayJoin := m.cfg.Scheduler.Concurrency == 1 || sc.Alone
	contexts := m.newCallContexts(mayJoin)
	c := &call{cancel: contexts.cancel}
	if mayJoin {
		c.joined = make(chan error, 1)
	}
	if m.cfg.Table != nil {
		c.writes = m.cfg.Table.NewWrites(len(sc.Records))
	}
	m.calls.add(sc, c)
	go m.runCall(contexts, sc, c)
}

// runCall calls the application, and posts CallDone.
func (m *Member[R]) runCall(contexts callContexts, sc *scheduler.Call[R], c *call) {
	stack.GrowTo4K()
	var join func() error
	if c.joined != nil {
		join = func() error { return m.join(contexts.live, sc, c) }
	}
	inv := m.newInvocation(Call[R]{
		Call:        sc,
		Records:     sc.Records,
		Ctx:         contexts.timed,
		Join:        join,
		Produced:    &c.produced,
		RequestRoom: func(bytes int64) <-chan struct{} { return m.requestRoom(sc, c, bytes) },
		Writes:      c.writes,
		Tail:        &c.tail,
	})
	protect(inv.Run, m.cfg.Application.Panicked, func(err error) {
		result, output := inv.Finish(err)
		contexts.release()
		if len(m.observers) > 0 && !result.Mark.Skipped { // the application got none of a skipped call's records
			m.observeCall(c, sc.Began, output)
		}
		c.output = output
		c.hasOutput.Store(true)
		if c.discarded.Load() {
			<-m.ended // a commit may still be calling other promises
			m.discardOutput(c)
		}
		m.post(scheduler.CallDone[R]{Call: sc, Result: result})
	})
}

// forgetContext frees the context of a call that has returned, since its commit may be far off.
func (m *Member[R]) forgetContext(sc *scheduler.Call[R]) {
	if c := m.calls.of(sc); c != nil {
		c.cancel = cancelNothing
	}
}

func cancelNothing(error) {}

// join implements [Call.Join]. It waits beyond the call's timeout, because a handler that ignores the timeout may
// still be committed.
func (m *Member[R]) join(live context.Context, sc *scheduler.Call[R], c *call) error {
	m.post(scheduler.JoinRequested[R]{Call: sc})
	select {
	case err := <-c.joined:
		return err
	case <-live.Done():
		return fmt.Errorf("%w: %w", kgo.ErrAborting, context.Cause(live))
	}
}

// requestRoom implements [Call.RequestRoom].
func (m *Member[R]) requestRoom(sc *scheduler.Call[R], c *call, bytes int64) <-chan struct{} {
	granted := make(chan struct{})
	c.granted.Store(&granted)
	m.post(scheduler.RoomRequested[R]{Call: sc, Bytes: bytes})
	return granted
}

// discard forgets a call that will not be committed, and drops its output and its writes to the table.
func (m *Member[R]) discard(sc *scheduler.Call[R]) {
	c := m.calls.of(sc)
	if c == nil {
		return
	}
	m.calls.remove(sc)
	if c.writes != nil {
		c.writes.Discard()
	}
	c.discarded.Store(true)
	if c.hasOutput.Load() {
		m.queueCommitJob(func() { m.discardOutput(c) })
	}
}

// discardOutput fails the promises of the output that a call still holds.
func (m *Member[R]) discardOutput(c *call) {
	m.promiseMu.Lock()
	defer m.promiseMu.Unlock()
	Discard(c.takeOutput())
}

// CallOverhead is about how much memory a call takes from its return until its commit, besides its records.
const CallOverhead = 500
