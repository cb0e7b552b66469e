package sharesink

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/internal/loop"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

type (
	batch     = loop.Batch[*shareconsumer.Record]
	rejection = loop.Rejection[*shareconsumer.Record]
)

// runner runs one task, as the worker of a member of the group: it gives records to the task,
// and settles them by what the task returns.
type runner struct {
	m     *loop.Member[*shareconsumer.Record]
	share *loop.Share
	w     *Worker
	cfg   Config
	id    int
	log   kgo.Logger

	claimLog string // the topic, or ""

	task    Task
	flusher Flusher // the task, if it is one

	pendingSince atomic.Int64 // Pending.Since in Unix nanoseconds, for onAcks
	noNewBefore  time.Time    // until then the task gets no new records
	stuck        bool         // a method of the task has not returned

	deadLetters deadLetterSet
}

// run runs the task until stop ends or it fails for good.
func (r *runner) run(stop context.Context) (err error) {
	r.m = loop.NewMember[*shareconsumer.Record](stop, loop.Config{
		Client: r.w.nc, Name: r.cfg.Name, Number: r.id, Kind: "a share sink", Keyvals: []any{"worker", r.cfg.Name, "task", r.id},
		DeadLetterTopic: r.cfg.DeadLetterTopic, StopTimeout: r.cfg.StopTimeout, MaxBackoff: r.cfg.MaxBackoff,
	})
	defer r.m.EndContexts()
	r.m.Worker = r
	if r.m.Output, err = r.newOutput(); err != nil {
		return r.m.StartFailed(err)
	}
	defer r.m.Output.Close()
	if r.share, err = r.newSource(); err != nil {
		return r.m.StartFailed(err)
	}
	defer r.share.Close()
	r.m.Source = r.share
	if err := r.start(stop); err != nil {
		return r.m.StartFailed(err)
	}
	err = r.m.Run()
	r.share.Close()
	if !r.stuck {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(stop), r.cfg.StopTimeout)
		defer cancel()
		if stopErr := r.call(ctx, r.task.Stop); stopErr != nil {
			err = errors.Join(err, r.m.End("stop", 0, stopErr))
		}
	}
	return err
}

func (r *runner) newOutput() (loop.Output[*shareconsumer.Record], error) {
	if r.cfg.Mode != ExactlyOnce {
		return newAtLeastOnce(r)
	}
	ids := &loop.IDs{Names: []string{fmt.Sprintf("%s-%d", r.cfg.TransactionalIDPrefix, r.id)}}
	opts := []txnsession.Opt{txnsession.TransactionSessionTimeout(r.cfg.TransactionSessionTimeout)}
	if r.claimLog == "" || r.w.hasTimeout { // else the session takes that of the locks
		opts = append(opts, txnsession.TransactionTimeout(r.cfg.TransactionTimeout))
	}
	return loop.NewTransactions(r.m, func() *loop.IDs { return ids }, opts, nil), nil
}

func (r *runner) newSource() (*loop.Share, error) {
	return loop.NewShare(r.m, loop.ShareConfig{
		Group: r.cfg.Group, ClaimLog: r.claimLog, EndsAtLoss: r.cfg.OnFatal == StopWorker,
		Opts: append([]shareconsumer.Opt{
			shareconsumer.Topics(r.cfg.Topics...), link.OnNoRenewals(r.reportNoRenewals).(shareconsumer.Opt), shareconsumer.OnAcks(r.onAcks),
		}, r.w.opts...),
		ErrorsOf: func(b batch) map[*shareconsumer.Record]error {
			named, _ := errors.AsType[RecordErrors](b.Err)
			return named.withKeysOf(b.Records)
		},
	})
}

// start makes the task, checks what it needs, and starts it.
func (r *runner) start(stop context.Context) error {
	err := r.call(r.m.Ctx, func(context.Context) error {
		r.w.newTaskMu.Lock()
		defer r.w.newTaskMu.Unlock()
		if r.task = r.w.newTask(); r.task == nil {
			return errors.New("newTask returned nil")
		}
		return nil
	})
	if err != nil {
		return err
	}
	r.flusher, _ = r.task.(Flusher)
	if r.cfg.TopicsRegex != "" {
		r.share.SubscribeMatching(regexp.MustCompile("^(?:" + r.cfg.TopicsRegex + ")$")) // New has compiled it
	}
	if err := r.m.FindDeadLetterTopic(); err != nil {
		return err
	}
	if txns, ok := r.m.Output.(*loop.Transactions[*shareconsumer.Record]); ok {
		if err := r.share.CheckTransactional(); err != nil {
			return err
		}
		if err := txns.NextSession(r.m.Ctx); err != nil { // aborts what the last worker with this id left open
			return err
		}
	}
	return r.call(stop, func(ctx context.Context) error { return r.task.Start(ctx, r) })
}

// call calls a method of the task. A panic is an error with the stack. A method
// that does not heed the end of ctx is left behind.
func (r *runner) call(ctx context.Context, fn func(context.Context) error) error {
	done := loop.Go(func() error { return fn(ctx) }, func(v any, stack []byte) error { return &PanicError{Value: v, Stack: stack} })
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
	}
	select {
	case err := <-done:
		return err
	case <-time.After(loop.StuckAfter):
		r.stuck = true
		return ErrStuck
	}
}

// WrapError returns the error with which the task ends.
func (r *runner) WrapError(op string, err error) error {
	return &Error{Worker: r.cfg.Name, Task: r.id, Op: op, Err: err}
}

// Produce and Config make the runner the task's TaskContext.
func (r *runner) Produce(ctx context.Context, rec *kgo.Record, promise func(*kgo.Record, error)) {
	// A Put that is told to stop may produce its last records and return, and its
	// context ends. They must be written all the same: the commit would fail without
	// them, and another worker would do the work again.
	if ctx.Done() == r.m.WorkCtx.Done() {
		ctx = contextWithValues{r.m.CommitCtx, context.WithoutCancel(ctx)}
	}
	r.m.Output.Produce(ctx, rec, promise)
}

// contextWithValues is a context that has the values of another one too.
type contextWithValues struct {
	context.Context

	values context.Context
}

// Value returns the other context's value, if it has one.
func (c contextWithValues) Value(key any) any {
	if v := c.values.Value(key); v != nil {
		return v
	}
	return c.Context.Value(key)
}

// Config returns the worker's configuration.
func (r *runner) Config() Config { return r.cfg }
