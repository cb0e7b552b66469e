package sharesink

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/replaytag"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

type (
	result    = scheduler.Result[*shareconsumer.Record]
	rejection = scheduler.Rejection[*shareconsumer.Record]
)

// put is one call of the task's Put.
type put struct {
	r    *runner
	call member.Call[*shareconsumer.Record]
}

// NewInvocation implements member.Application.
func (r *runner) NewInvocation(call member.Call[*shareconsumer.Record]) member.Invocation[*shareconsumer.Record] {
	if r.isWrittenAhead(call) {
		return skippedPut{}
	}
	return &put{r, call}
}

var errNotJoined = errors.New("the transaction could not begin")

// Run joins the transaction first, because a task produces directly.
func (p *put) Run() error {
	r := p.r
	if slices.ContainsFunc(p.call.Records, func(rec *shareconsumer.Record) bool { return rec.DeliveryCount() > 1 }) {
		r.sawRedelivery.Store(true)
	}
	if p.call.Join() != nil {
		return errNotJoined
	}
	if r.direct != nil {
		r.direct.beginPut(p.call.Began)
	}
	recs := slices.Clone(p.call.Records)
	// The task may have changed repeated records. It must not change tagged ones: if it set the topic that a
	// tag names and then failed, the retry would pass over the record.
	if p.call.Repeat || slices.ContainsFunc(recs, hasReplayTag) {
		recs = asRead(recs)
	}
	// Not the call's context, which is canceled with the call: records that the task has produced outlive it.
	return r.call(r.contexts.Work, func(ctx context.Context) error { return r.task.Put(ctx, recs) })
}

func hasReplayTag(rec *shareconsumer.Record) bool {
	return slices.ContainsFunc(rec.Headers, func(h kgo.RecordHeader) bool { return h.Key == replaytag.Header })
}

// Finish settles each record by the task's verdict.
func (p *put) Finish(err error) (result, []member.Output) {
	r, recs := p.r, p.call.Records
	if errors.Is(err, errNotJoined) { // the member has reported why
		return requeued(nil, nil), nil
	}
	v := verdictOf(recs, err)
	switch {
	case err != nil && r.contexts.Work.Err() != nil:
		return p.interrupted(v, err), nil
	case v.fatal && r.isOfTransaction(err):
		return requeued(err, r.failure("put", len(recs), err)), nil
	case v.err != nil && p.call.Probe:
		return failedProbe("put", err), nil
	}
	if v = r.retryRejected("put", v); v.fatal || len(v.retry) == len(recs) {
		return r.undone("put", v), nil
	}
	if v.isMixed {
		res := r.undone("put", v)
		r.reportRejections(&res)
		return res, nil
	}
	return p.settle(v), nil
}

// requeued returns the result by which records are put again, or released if the task is ending.
func requeued(why error, f *scheduler.Failure) result {
	return result{Undo: true, Mark: scheduler.Mark{Verdict: scheduler.Requeue, Err: why}, Failure: f}
}

// isOfTransaction reports whether a task's error says that the transaction has failed, as the error of
// a promise does. The records are not at fault then.
func (r *runner) isOfTransaction(err error) bool {
	_, ok := errors.AsType[*txnsession.Error](err)
	return ok && r.cfg.Mode == ExactlyOnce && !member.IsUnwritable(err)
}

// failure ends the task if it is permanent.
func (r *runner) failure(op string, records int, err error) *scheduler.Failure {
	if member.IsPermanent(err) && !r.waitsFor(err) || r.source.IsPermanent(err) || txnsession.IsFatal(err) || txnsession.IsFenced(err) {
		return scheduler.Ending(op, records, err)
	}
	return &scheduler.Failure{Op: op, Records: records, Err: err}
}

// waitsFor reports whether the task retries output whose topic is missing or may not be written to.
//
// Callers rely on Run to return that error. But if it always did, a supervisor would restart the worker
// until the group had dropped every record. A restarted worker gets redelivered records, so it waits.
func (r *runner) waitsFor(err error) bool {
	return r.sawRedelivery.Load() && member.IsTopicFault(err)
}

// resultOf marks the records that the task has not accepted. Rejected ones end the worker as OnFatal
// says, once their rejection is committed.
func (r *runner) resultOf(op string, v verdict) (res result) {
	if v.err == nil {
		return res
	}
	res.Marks = make(map[*shareconsumer.Record]scheduler.Mark, len(v.retry)+len(v.reject))
	for _, rec := range v.retry {
		res.Marks[rec] = scheduler.Mark{Verdict: scheduler.Retry, Err: v.errOfOne(rec)}
	}
	for _, rejected := range v.reject {
		res.Marks[rejected.Record] = scheduler.Mark{Verdict: scheduler.Reject, Err: rejected.Err}
	}
	if len(v.retry) > 0 {
		res.Failure, res.Retriable = &scheduler.Failure{Op: op, Err: v.errOf(v.retry)}, !v.wasFatal
	}
	if len(v.reject) > 0 {
		res.Notice = &scheduler.Failure{
			Op: op, Records: len(v.reject), Fatal: true, Err: v.errOf(member.RecordsOf(v.reject)),
			Ends: r.cfg.OnFatal == StopWorker && (v.fatal || r.cfg.DeadLetterTopic == ""),
		}
	}
	return res
}

// undone is resultOf for a Put or Flush whose output is dropped. The records that it has not named are
// put again: only the task knows how much of them it has written.
func (r *runner) undone(op string, v verdict) result {
	res := r.resultOf(op, v)
	res.Undo, res.Mark = true, scheduler.Mark{Verdict: scheduler.Requeue, Err: v.err}
	return res
}

// settle returns the result of a Put that has accepted or rejected at least some records.
func (p *put) settle(v verdict) result {
	r := p.r
	res := r.resultOf("put", v)
	res.CommitBy = p.commitBy()
	if r.direct != nil {
		res = p.settleDirectly(v, res)
	}
	if res.Notice != nil && res.Notice.Ends {
		res.CommitBy = time.Now()
	}
	if !res.Undo {
		r.reportRejections(&res)
	}
	return res
}

// reportRejections reports the records that RecordErrors has rejected, unless they end the worker.
func (r *runner) reportRejections(res *result) {
	if res.Notice != nil && !res.Notice.Ends {
		r.Failed(*res.Notice)
		res.Notice.Reported = true
	}
}

// settleDirectly waits for the output of an at-least-once Put, and acknowledges its records unless
// they have to wait for Flush. The next fetch then carries the acknowledgements.
func (p *put) settleDirectly(v verdict, res result) result {
	r, ctx := p.r, p.r.contexts.Commit
	if err := r.direct.Flush(ctx); err != nil {
		if rejected := r.OutputFailed(len(p.call.Records), err); rejected != nil {
			return *rejected
		}
		return requeued(err, member.OutputFailure(len(p.call.Records), err))
	}
	r.reportWritten()
	switch {
	case r.flusher != nil: // the commit acknowledges them, after Flush
	case p.call.IsEvidence: // the commit does, or the scheduler would not learn of their success
		res.CommitBy = time.Now()
	default:
		r.source.MarkAcks(kgo.AckAccept, v.accept)
		res.Mark.Verdict = scheduler.Remove
	}
	r.logDiscards(v.reject)
	rejected := scheduler.Mark{Verdict: scheduler.Remove}
	err := member.Reject(ctx, r.direct, r.source, &r.deadLetters, v.reject)
	if r.deadLetters.Correct(err) {
		err = member.Reject(ctx, r.direct, r.source, &r.deadLetters, slices.DeleteFunc(slices.Clone(v.reject), r.isUnlocked))
	}
	if member.IsUnwritable(err) {
		// The commit tries the remaining dead letters again, and finds the one that the broker rejects.
		for _, rejection := range v.reject {
			if r.isUnlocked(rejection) {
				res.Marks[rejection.Record] = scheduler.Mark{Verdict: scheduler.Requeue, Err: rejection.Err}
			}
		}
		res.CommitBy = time.Now()
		return res
	}
	if err != nil {
		// Those whose dead letters were written are acknowledged, and the member drops them.
		rejected = scheduler.Mark{Verdict: scheduler.Requeue, Err: err}
		res.Notice, res.Failure = nil, member.OutputFailure(len(v.retry)+len(v.reject), err)
		for _, rec := range v.retry {
			res.Marks[rec] = rejected
		}
	}
	for _, rejection := range v.reject {
		res.Marks[rejection.Record] = rejected
	}
	return res
}

// isUnlocked reports whether a record's dead letter is written, or its lock is lost.
func (r *runner) isUnlocked(rejected rejection) bool {
	return len(r.source.StillLocked([]*shareconsumer.Record{rejected.Record})) == 0
}

// commitBy returns the end of CommitInterval, or the time at which half of a lock is over.
func (p *put) commitBy() time.Time {
	began, by := p.call.Began, time.Now().Add(p.r.cfg.CommitInterval)
	for _, rec := range p.call.Records {
		if half := began.Add(rec.AcquisitionDeadline().Sub(began) / 2); half.Before(by) {
			by = half
		}
	}
	return by
}

// interrupted handles the error of a Put whose context is done. A task that then returns RecordErrors
// has taken the other records: they are committed, or another worker would do their work again. Those
// that it names are released even if their errors are not retriable, since it had no time for them.
func (p *put) interrupted(v verdict, err error) result {
	all := requeued(err, p.r.interruption("put", len(p.call.Records), err))
	if len(v.accept) == 0 {
		return all
	}
	res := p.settle(verdict{accept: v.accept})
	if res.Undo {
		return all
	}
	res.Marks = make(map[*shareconsumer.Record]scheduler.Mark)
	for _, rec := range slices.Concat(v.retry, member.RecordsOf(v.reject)) {
		res.Marks[rec] = scheduler.Mark{Verdict: scheduler.Requeue, Err: v.errOfOne(rec)}
	}
	res.Failure = p.r.interruption("put", len(res.Marks), err)
	return res
}

func (r *runner) interruption(op string, records int, err error) *scheduler.Failure {
	if r.stuck.Load() {
		return scheduler.Ending(op, records, err)
	}
	return &scheduler.Failure{Op: op, Records: records, Err: err}
}

// BeforeCommit implements member.Application.
func (r *runner) BeforeCommit(ctx context.Context, calls []*scheduler.Call[*shareconsumer.Record]) *result {
	if res := r.flush(ctx, calls); res != nil {
		return res
	}
	for _, c := range calls {
		r.logDiscards(c.Rejected)
	}
	return nil
}

// flush calls the task's Flush, and returns a result if that fails. What Put has taken by the end of
// StopTimeout is finished work, and ctx leaves time to flush it.
func (r *runner) flush(ctx context.Context, calls []*scheduler.Call[*shareconsumer.Record]) *result {
	if r.flusher == nil {
		return nil
	}
	var accepted []*shareconsumer.Record
	for _, c := range calls {
		accepted = append(accepted, slices.DeleteFunc(slices.Clone(c.Accepted), c.IsSkipped)...)
	}
	switch {
	case len(accepted) == 0:
		return nil
	case r.stuck.Load(): // a task's methods are never called concurrently
		return new(requeued(ErrStuck, nil))
	}
	err := r.call(ctx, r.flusher.Flush)
	switch v := verdictOf(accepted, err); {
	case v.err == nil:
		return nil
	case r.contexts.Work.Err() != nil:
		return new(requeued(err, r.interruption("flush", len(accepted), err)))
	case r.isOfTransaction(err):
		return new(requeued(err, r.failure("flush", len(accepted), err)))
	case calls[0].Probe:
		return new(failedProbe("flush", err))
	default:
		res := r.undone("flush", r.retryRejected("flush", v))
		if !v.fatal {
			r.reportRejections(&res)
		}
		return &res
	}
}

// OutputFailed rejects the records of a transaction if no broker accepts their output, unless
// RetryFatal or RetryFor applies.
func (r *runner) OutputFailed(records int, err error) *result {
	isKept := r.cfg.retriesFatal() && (member.IsUnwritable(err) || r.waitsFor(err))
	if isSearched := r.cfg.searchesForPoison() && member.IsUnwritable(err); isKept || isSearched {
		r.logFatalRetry("produce", nil, err)
		return &result{
			Undo: true, Mark: scheduler.Mark{Verdict: scheduler.Retry, Err: err},
			Failure: &scheduler.Failure{Op: "produce", Records: records, Err: err},
		}
	}
	if r.waitsFor(err) {
		return new(requeued(err, &scheduler.Failure{Op: "produce", Records: records, Err: err}))
	}
	if !member.IsUnwritable(err) {
		return nil
	}
	return &result{
		Undo: true, Mark: scheduler.Mark{Verdict: scheduler.Reject, Err: err},
		Notice: &scheduler.Failure{Op: "produce", Records: records, Fatal: true, Ends: r.cfg.OnFatal == StopWorker, Err: err},
	}
}
