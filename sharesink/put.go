package sharesink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/loop"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// Process gives a batch to the task, and settles each record by the task's verdict. An error
// ends the task.
func (r *runner) Process(b batch) error {
	began := time.Now()
	if r.m.Pending.Since.IsZero() {
		r.pendingSince.Store(began.UnixNano())
	}
	if err := r.m.Output.Begin(r.m.WorkCtx); err != nil {
		return r.m.BeginFailed(b.Records, err)
	}
	err := r.call(r.m.WorkCtx, func(ctx context.Context) error { return r.task.Put(ctx, b.Records) })
	if err != nil && r.m.WorkCtx.Err() != nil {
		return r.putInterrupted(began, b.Records, err)
	}
	v := verdictOf(b.Records, err)
	switch {
	case v.fatal && r.isOfTransaction(err):
		r.m.Keep(b.Records, err)
		r.m.Abort(err)
		return r.m.RetryOrEnd(loop.Failure{Op: "put", Records: len(b.Records), Err: err})
	case v.fatal:
		return r.reject("put", v)
	case len(v.retry) == len(b.Records):
		r.m.UndoBatch(err)
		r.postpone("put", b, b.Records, true, v.err)
		return nil
	}
	return r.settle(began, b, v)
}

// isOfTransaction reports whether a task's error says that the transaction has failed, as
// the error of a promise does. That is no fault of the records.
func (r *runner) isOfTransaction(err error) bool {
	_, ok := errors.AsType[*txnsession.Error](err)
	return ok && r.cfg.Mode == ExactlyOnce && !loop.IsUnwritable(err)
}

// settle settles a batch of which the task has accepted or rejected at least some records.
func (r *runner) settle(began time.Time, b batch, v verdict) error {
	if err := r.m.Output.Settle(r.m.CommitCtx, v.accept, v.reject); err != nil {
		return r.settleFailed(began, b, v, err)
	}
	r.scheduleCommit(began, b)
	rejectErr, retryErr := v.errOf(loop.RecordsOf(v.reject)), v.errOf(v.retry)
	if len(v.reject) > 0 && r.endsWorker(v) {
		r.m.Keep(v.retry, retryErr)
		if err := r.m.Commit(); err != nil {
			return err
		}
		return r.m.End("put", len(v.reject), rejectErr)
	}
	if len(v.reject) > 0 {
		r.Failed(loop.Failure{Op: "put", Records: len(v.reject), Fatal: true, Err: rejectErr})
	}
	if len(v.retry) > 0 {
		r.postpone("put", b, v.retry, false, retryErr)
	}
	return nil
}

// settleFailed handles the error of output, or of dead letters, that could not be written.
func (r *runner) settleFailed(began time.Time, b batch, v verdict, err error) error {
	left := b.Records
	switch {
	case loop.IsDeadLetter(err):
		left = slices.Concat(v.retry, loop.RecordsOf(v.reject))
		if len(v.accept) > 0 {
			r.scheduleCommit(began, batch{Records: v.accept, Retries: b.Retries})
		}
	case loop.IsUnwritable(err):
		return r.reject("produce", verdict{reject: rejectAll(b.Records, err), fatal: true, err: err})
	}
	r.m.UndoBatch(err)
	r.m.Keep(left, err)
	return r.m.OutputFailed(len(left), err)
}

// putInterrupted handles the error of a Put whose context has ended. A task that then
// returns RecordErrors has taken the other records: they are committed, or another worker
// would do their work again.
func (r *runner) putInterrupted(began time.Time, recs []*shareconsumer.Record, err error) error {
	v := verdictOf(recs, err)
	if len(v.accept) == 0 || r.m.Output.Settle(r.m.CommitCtx, v.accept, nil) != nil {
		r.m.UndoBatch(err)
		return r.interrupted("put", recs, err)
	}
	r.scheduleCommit(began, batch{Records: v.accept})
	// Those that it names are released, even if their errors are not retriable: it had no
	// time for them.
	return r.interrupted("put", slices.Concat(v.retry, loop.RecordsOf(v.reject)), err)
}

// interrupted keeps the records of a Put or Flush that did not finish before its context
// ended. They are released when the task ends.
func (r *runner) interrupted(op string, recs []*shareconsumer.Record, err error) error {
	r.m.Keep(recs, err)
	if r.stuck {
		return r.m.End(op, len(recs), err)
	}
	r.Failed(loop.Failure{Op: op, Records: len(recs), Err: err})
	return nil
}

// reject rejects the records of a fatal error, none of which is pending. The task then
// goes on or ends, as OnFatal says.
func (r *runner) reject(op string, v verdict) error {
	recs := loop.RecordsOf(v.reject)
	why := v.errOf(recs)
	r.m.UndoBatch(why)
	if err := r.m.CommitRejected(r.m.CommitCtx, v.reject); err != nil {
		r.m.Keep(recs, why)
		f := loop.Failure{Op: op, Records: len(recs), Fatal: true, Err: fmt.Errorf("%w; the records could not be rejected either: %w", why, err)}
		if r.m.IsPermanent(err) || loop.IsUnwritable(err) {
			return r.m.End(f.Op, f.Records, f.Err)
		}
		r.m.WaitForRetry(&r.m.Work, f)
		return nil
	}
	if r.cfg.Mode == AtLeastOnce {
		r.share.SendAcks()
	}
	if r.endsWorker(v) {
		return r.m.End(op, len(recs), why)
	}
	r.Failed(loop.Failure{Op: op, Records: len(recs), Fatal: true, Err: why})
	return nil
}

// endsWorker reports whether the worker ends because of rejected records.
func (r *runner) endsWorker(v verdict) bool {
	return r.cfg.OnFatal == StopWorker && (v.fatal || r.cfg.DeadLetterTopic == "")
}
