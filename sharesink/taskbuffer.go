package sharesink

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/looptxn"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// taskBuffer is what a runner knows about the buffer of an exactly-once [Flusher].
//
// Suppose that two Puts have filled the buffer, and a third fails. The worker aborts the transaction, and passes all
// three batches to Put again. The next Flush would produce the first two twice. Flush is the only call that empties a
// buffer, so the worker calls it before the next Put, and drops its output.
//
// That call gets a canceled context. With a live one, a Flush that also uploads its buffer would upload the aborted
// records, and again after their next Put. A task has to discard its buffer when Flush fails, so cancellation needs no
// rule of its own. Replacing the task was rejected: newTask may return the same object, and a Start that fails in the
// outage would end the worker. So was an optional method, which a task can forget.
type taskBuffer struct {
	isFilled atomic.Bool                   // Put has been called since the last Flush
	isStale  atomic.Bool                   // a transaction was aborted while isFilled
	dropping atomic.Pointer[droppedOutput] // set while Flush empties a stale buffer
}

// abortWatcher is a destination that tells a taskBuffer of aborts.
type abortWatcher struct {
	looptxn.Destination[*shareconsumer.Record]

	buffer *taskBuffer
}

func (w abortWatcher) Abort(ctx context.Context) error {
	w.buffer.isStale.Store(w.buffer.isFilled.Load())
	return w.Destination.Abort(ctx)
}

// emptyStaleBuffer has the task discard what it has buffered in an aborted transaction. Its only error is ErrStuck.
func (r *runner) emptyStaleBuffer() error {
	isStale := r.buffer.isStale.Swap(false)
	if !isStale {
		return nil
	}
	output := new(droppedOutput)
	r.buffer.dropping.Store(output)
	defer r.buffer.dropping.Store(nil)
	err := r.call(r.contexts.Work, func(ctx context.Context) error {
		defer output.wait()
		canceled, cancel := context.WithCancelCause(ctx)
		cancel(member.ErrUndone)
		return r.flusher.Flush(canceled)
	})
	if r.stuck.Load() {
		return ErrStuck
	}
	if _, hasPanicked := errors.AsType[*PanicError](err); hasPanicked {
		r.Failed(scheduler.Failure{Op: "flush", Err: err})
	}
	return nil
}

// droppedOutput fails the promises of records that are not written. Like a producer, it calls them in order, one at a
// time, and never from Produce, whose caller may hold a lock that they need.
type droppedOutput struct {
	last atomic.Pointer[chan struct{}] // closed once the latest promise has returned; nil before the first
}

// errOutputDropped has the type of a transaction's failure, so it dead-letters nothing if a task returns it later.
var errOutputDropped error = &txnsession.Error{Op: "produce", Err: kgo.ErrAborting}

func (o *droppedOutput) drop(rec *kgo.Record, promise func(*kgo.Record, error)) {
	if promise == nil {
		return
	}
	done := make(chan struct{})
	previous := o.last.Swap(&done)
	go func() {
		defer close(done)
		if previous != nil {
			<-*previous
		}
		promise(rec, errOutputDropped)
	}()
}

// wait returns once the promises of all records so far have returned.
func (o *droppedOutput) wait() {
	if last := o.last.Load(); last != nil {
		<-*last
	}
}
