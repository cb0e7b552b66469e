package txnloop

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

const (
	opHandle  = "handle"
	opProduce = "produce"
)

// invocation is one call of the handler.
type invocation[R comparable] struct {
	app  *application[R]
	call member.Call[R]
	tx   Tx
}

var errConcurrentEnlist = errors.New("a call that uses Enlist must write to the transaction while it runs, which requires Concurrency(1)")

// NewInvocation prepares the Tx for a call.
func (a *application[R]) NewInvocation(call member.Call[R]) member.Invocation[R] {
	cfg := &a.l.cfg
	inv := &invocation[R]{app: a, call: call, tx: Tx{
		oneTopic:  cfg.oneTopic,
		isProbe:   call.Probe,
		maxHeld:   max(defaultMaxBufferedBytes, cfg.maxBufferedBytes),
		onLateUse: a.onLateUse,
		loop:      a.l.linked.Load(),
		group:     a.group,
		outputs:   &a.l.outputs,
		writes:    call.Writes,
		tail:      call.Tail,
	}}
	tx := &inv.tx
	read := slices.Grow(tx.one.read[:0], len(call.Records))
	for _, r := range call.Records {
		read = append(read, a.record(r))
	}
	tx.begin(call.Ctx, a.values, read)
	if len(call.Failures) > 0 {
		tx.failures = make([]int, len(call.Records))
		for i, r := range call.Records {
			tx.failures[i] = call.Failures[r]
		}
	}
	if a.deliveryCount != nil {
		tx.delivered = slices.Grow(tx.one.delivered[:0], len(call.Records))
		for _, r := range call.Records {
			tx.delivered = append(tx.delivered, a.deliveryCount(r))
		}
	}
	mayWriteEarly := cfg.concurrency == 1 || call.Alone
	if mayWriteEarly {
		tx.txn = &earlyTxn{join: call.Join, txns: a.txns, work: a.contexts.Work, produced: call.Produced, turn: make(chan struct{}, 1)}
	} else {
		tx.room = cfg.newRoom(call.RequestRoom)
	}
	if cfg.concurrency > 1 {
		tx.cannotEnlist = errConcurrentEnlist
	}
	if a.l.mayLeave {
		tx.timeLimit = cfg.timeLimit()
		tx.maxWrites = cfg.tableWritesPerCall()
	}
	return inv
}

func (a *application[R]) reportLate(err error) { a.Failed(scheduler.Failure{Op: "use Tx", Err: err}) }

// Run calls the handler with copies of the records, and then checks the topics of its output.
func (inv *invocation[R]) Run() error {
	if turn := inv.app.turn; turn != nil {
		turn <- struct{}{}
		defer func() { <-turn }()
		if ctx := inv.call.Ctx; errors.Is(ctx.Err(), context.Canceled) { // its partitions may have been lost meanwhile
			return context.Cause(ctx)
		}
	}
	ctx := inv.call.Ctx
	records := inv.tx.copyInput()
	if inv.app.l.cfg.concurrency > 1 {
		ctx = contextOf(ctx, records[0])
	}
	if err := inv.app.l.handle(ctx, &inv.tx, records); err != nil {
		return err
	}
	return inv.tx.checkOutput()
}

// Finish ends the Tx, and turns what the handler has done into a verdict for each record.
func (inv *invocation[R]) Finish(err error) (scheduler.Result[R], []member.Output) {
	a, tx := inv.app, &inv.tx
	took := time.Since(inv.call.Began)
	a.handlerTime.Add(int64(took))
	a.l.metrics.update(func(s *Stats) { s.HandlerTime += took })
	output, bytes := tx.end()
	if a.l.readsTopic != nil {
		a.reportOwnInput(output)
	}
	var res scheduler.Result[R]
	switch {
	case inv.isSpoiled():
		return inv.failed(err), output
	case err == nil:
		res = inv.succeeded()
	case !tx.canCommitKept():
		return inv.failed(err), output
	default:
		res = inv.failedAfter(tx.kept.records, err)
		bytes = tx.kept.bytes
		output = member.DropFrom(output, tx.kept.output)
		if tx.writes != nil {
			tx.writes.DropStep(tx.kept.records)
		}
	}
	if tx.writes != nil {
		written := tx.writes.Finish()
		bytes += written
		res.WritesTable = written > 0
	}
	res.OutputBytes = bytes
	res.CommitBy = inv.call.Began.Add(a.l.cfg.commitEvery)
	return res, output
}

// isSpoiled reports whether a call has failed whatever the handler has returned: it has misused its Tx, could not join
// the transaction, or has lost output.
func (inv *invocation[R]) isSpoiled() bool {
	return inv.tx.misuse != nil || inv.tx.txn.err() != nil || inv.hasLostOutput()
}

// hasLostOutput reports whether the call has produced more than it could hold. That does not matter in a probe, whose
// output is discarded.
func (inv *invocation[R]) hasLostOutput() bool { return inv.tx.isTooLarge && !inv.call.Probe }

// failedAfter returns the result of a call in which Each has finished n records, and failed at the next.
func (inv *invocation[R]) failedAfter(n int, err error) scheduler.Result[R] {
	tx, records := &inv.tx, inv.call.Records
	if n == len(records) { // the error is about output that a goroutine has produced after the last record
		return inv.failed(err)
	}
	maps.DeleteFunc(tx.rejected, func(i int, _ error) bool { return i >= n })
	tx.leftRecords = len(records) - n
	res := inv.succeeded()
	if res.Undo {
		return res
	}
	failed := inv.failed(err)
	res.Marks[records[n]] = failed.Mark
	res.Failure = failed.Failure
	res.Retriable = failed.Retriable
	res.RetryAfter = failed.RetryAfter
	return res
}

// undone returns a result that drops a call's output, and gives all of its records the same verdict.
func undone[R comparable](verdict scheduler.Verdict, err error, f *scheduler.Failure) scheduler.Result[R] {
	return scheduler.Result[R]{Undo: true, Mark: scheduler.Mark{Verdict: verdict, Err: err}, Failure: f}
}

// failed returns the result of a call of which nothing is committed. err is the handler's error, and may be nil if
// the call is spoiled.
func (inv *invocation[R]) failed(err error) scheduler.Result[R] {
	tx := &inv.tx
	delay, isPostponed := postponementOf(err)
	switch {
	case tx.misuse != nil && !inv.call.Probe:
		return undone[R](scheduler.Requeue, tx.misuse, scheduler.Ending(opHandle, len(inv.call.Records), tx.misuse))
	case tx.misuse != nil:
		err = tx.misuse // it ends Run when the record's turn comes
	case inv.hasLostOutput():
		res := undone[R](scheduler.Requeue, errTooLarge, nil)
		res.TooLarge = true
		return res
	case tx.txn.err() != nil: // the member has reported it
		return undone[R](scheduler.Requeue, tx.txn.err(), nil)
	case isPostponed:
		res := undone[R](scheduler.Postponed, err, nil)
		res.RetryAfter = delay
		res.Culprit = inv.recordNamedBy(err)
		return res
	case errors.Is(inv.call.Ctx.Err(), context.DeadlineExceeded):
		err = fmt.Errorf("HandlerTimeout of %v has passed (raise it, or lower MaxRecords): %w", inv.app.l.cfg.handlerTimeout, err)
	}
	f := inv.failureOf(err)
	isPastStopTimeout := inv.app.contexts.Work.Err() != nil
	if f.Ends || isPastStopTimeout { // the records are not at fault
		return undone[R](scheduler.Requeue, err, f)
	}
	res := undone[R](scheduler.Retry, err, f)
	res.Retriable = IsRetriable(err)
	res.RetryAfter = delayOf(err)
	res.Culprit = inv.recordNamedBy(err)
	return res
}

// failureOf returns the failure to report for a call's error. It ends Run if the loop may write to none of its topics.
func (inv *invocation[R]) failureOf(err error) *scheduler.Failure {
	tx := &inv.tx
	f := &scheduler.Failure{Op: opHandle, Records: len(inv.call.Records), Err: err}
	if _, isOutput := errors.AsType[*member.OutputError](err); !isOutput {
		return f
	}
	f.Op = opProduce
	// A share group waits for the ACL instead, because each restart would cost its records a delivery.
	if !inv.app.l.isShareGroup && errors.Is(err, kerr.TopicAuthorizationFailed) {
		f.Ends = tx.outputs.areAllDenied(tx.ctx)
		f.Fatal = f.Ends
	}
	if f.Records == 1 {
		f.Err = errorOf(tx.read[0], err)
	}
	return f
}

// recordNamedBy returns the record of the call that err names, or the zero value.
func (inv *invocation[R]) recordNamedBy(err error) (record R) {
	named, _ := errors.AsType[*RecordError](err)
	if i := slices.IndexFunc(inv.tx.read, named.names); i >= 0 {
		record = inv.call.Records[i]
	}
	return record
}

// succeeded returns the result of a call whose output is committed. It accepts all records except for those that the
// handler has rejected or left. If a record is rejected and there is no dead-letter topic, the result ends Run instead.
func (inv *invocation[R]) succeeded() (res scheduler.Result[R]) {
	a, tx := inv.app, &inv.tx
	records := inv.call.Records
	if len(tx.rejected) == 0 && len(tx.skipped) == 0 && tx.leftRecords == 0 {
		return res
	}
	res.Marks = make(map[R]scheduler.Mark, len(tx.rejected)+len(tx.skipped)+tx.leftRecords)
	for _, i := range tx.skipped {
		res.Marks[records[i]] = scheduler.Mark{Skipped: true}
	}
	for i, cause := range tx.rejected {
		res.Marks[records[i]] = scheduler.Mark{Verdict: scheduler.Reject, Err: cause}
	}
	for _, r := range records[len(records)-tx.leftRecords:] {
		res.Marks[r] = scheduler.Mark{Verdict: scheduler.Requeue}
	}
	if len(tx.rejected) == 0 || inv.call.Probe {
		return res
	}
	first := slices.Min(slices.Collect(maps.Keys(tx.rejected)))
	err := errorOf(tx.read[first], tx.rejected[first])
	if a.deadLetters.Topic == "" {
		err = scheduler.NoDeadLetters(err)
		return undone[R](scheduler.Requeue, err, scheduler.Ending(opHandle, len(records), err))
	}
	// Otherwise a handler could empty a topic into the dead letters without a word.
	a.l.log(a.l.warnings.Level("reject"), a.number, "the handler rejects records", "records", len(tx.rejected), "topic", a.deadLetters.Topic, "err", err)
	return res
}

// reportOwnInput reports each output topic that the source's pattern matches, once. It is not an
// error, because a loop may deliberately read a retry topic of its own.
func (a *application[R]) reportOwnInput(output []member.Output) {
	var last string
	for _, o := range output {
		topic := a.l.cfg.topicOf(o.Record)
		if topic == last || topic == a.deadLetters.Topic {
			continue
		}
		last = topic
		_, seen := a.l.checkedTopics.LoadOrStore(topic, true)
		if !seen && a.l.readsTopic(topic) {
			a.Failed(scheduler.Failure{Op: "match topics", Err: fmt.Errorf("the loop will read its own output, because its pattern matches the topic %q: narrow the pattern", topic)})
		}
	}
}
