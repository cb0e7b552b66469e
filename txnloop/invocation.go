package txnloop

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/member"
	"github.com/ktxn/ktxn/internal/scheduler"
)

const opHandle = "handle"

// invocation is one call of the handler.
type invocation[R comparable] struct {
	app  *application[R]
	call member.Call[R]
	tx   *Tx
}

var errConcurrentJoin = errors.New("a call that uses Enlist, or produces more than 64 MiB and more than MaxBufferedBytes, " +
	"must write to the transaction while it runs, which requires Concurrency(1)")

func (a *application[R]) NewInvocation(call member.Call[R]) member.Invocation[R] {
	cfg := &a.l.cfg
	read := make([]*kgo.Record, len(call.Records))
	for i, r := range call.Records {
		read[i] = a.record(r)
	}
	tx := new(Tx)
	tx.begin(call.Ctx, read)
	tx.isProbe, tx.oneTopic, tx.maxHeld, tx.late = call.Probe, cfg.oneTopic, max(defaultMaxBufferedBytes, cfg.maxBufferedBytes), a.reportLate
	if cfg.concurrency == 1 {
		tx.txn = &earlyTxn{join: call.Join, txns: a.txns, work: a.contexts.Work, turn: make(chan struct{}, 1)}
	} else {
		tx.cannotJoin = errConcurrentJoin
	}
	tx.loop = a.l.linked.Load()
	if a.l.mayLeave {
		tx.timeLimit = cfg.timeLimit()
	}
	return &invocation[R]{a, call, tx}
}

func (a *application[R]) reportLate(err error) { a.Failed(scheduler.Failure{Op: "use Tx", Err: err}) }

func (inv *invocation[R]) Run() error {
	if turn := inv.app.turn; turn != nil {
		turn <- struct{}{}
		defer func() { <-turn }()
		if ctx := inv.call.Ctx; errors.Is(ctx.Err(), context.Canceled) { // its partitions may have been lost meanwhile
			return context.Cause(ctx)
		}
	}
	ctx, records := inv.call.Ctx, inv.tx.copyInput()
	if inv.app.l.cfg.concurrency > 1 {
		ctx = contextOf(ctx, records[0])
	}
	return inv.app.l.handle(ctx, inv.tx, records)
}

func (inv *invocation[R]) Finish(err error) (scheduler.Result[R], []member.Output) {
	a, took := inv.app, time.Since(inv.call.Began)
	a.handlerTime.Add(int64(took))
	a.l.metrics.update(func(s *Stats) { s.HandlerTime += took })
	output, bytes := inv.tx.end()
	if a.l.readsTopic != nil {
		a.checkOutputTopics(output)
	}
	if err != nil || inv.tx.misuse != nil || inv.tx.txn.err() != nil {
		return inv.failed(err), output
	}
	res := inv.succeeded()
	res.OutputBytes, res.CommitBy = bytes, inv.call.Began.Add(a.l.cfg.commitEvery)
	return res, output
}

func undone[R comparable](verdict scheduler.Verdict, err error, f *scheduler.Failure) scheduler.Result[R] {
	return scheduler.Result[R]{Undo: true, Mark: scheduler.Mark{Verdict: verdict, Err: err}, Failure: f}
}

func (inv *invocation[R]) failed(err error) scheduler.Result[R] {
	tx, records := inv.tx, len(inv.call.Records)
	switch {
	case tx.misuse != nil && !inv.call.Probe:
		return undone[R](scheduler.Requeue, tx.misuse, scheduler.Ending(opHandle, records, tx.misuse))
	case tx.misuse != nil:
		err = tx.misuse // it ends Run when the record's turn comes
	case tx.txn.err() != nil: // the member has reported it
		return undone[R](scheduler.Requeue, tx.txn.err(), nil)
	case errors.Is(inv.call.Ctx.Err(), context.DeadlineExceeded):
		err = fmt.Errorf("HandlerTimeout of %v has passed (raise it, or lower MaxRecords): %w", inv.app.l.cfg.handlerTimeout, err)
	}
	f := &scheduler.Failure{Op: opHandle, Records: records, Err: err}
	if inv.app.contexts.Work.Err() != nil { // the records are not at fault
		return undone[R](scheduler.Requeue, err, f)
	}
	res := undone[R](scheduler.Retry, err, f)
	res.Retriable = IsRetriable(err)
	named, _ := errors.AsType[*RecordError](err)
	if i := slices.IndexFunc(tx.read, named.names); i >= 0 {
		res.Culprit = inv.call.Records[i]
	}
	return res
}

func (inv *invocation[R]) succeeded() (res scheduler.Result[R]) {
	a, tx, records := inv.app, inv.tx, inv.call.Records
	if len(tx.rejected) == 0 && len(tx.skipped) == 0 && tx.left == 0 {
		return res
	}
	res.Marks = make(map[R]scheduler.Mark, len(tx.rejected)+len(tx.skipped)+tx.left)
	for _, i := range tx.skipped {
		res.Marks[records[i]] = scheduler.Mark{Skipped: true}
	}
	for i, cause := range tx.rejected {
		res.Marks[records[i]] = scheduler.Mark{Verdict: scheduler.Reject, Err: cause}
	}
	for _, r := range records[len(records)-tx.left:] {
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

// checkOutputTopics reports each output topic that the source's pattern matches, once. It is not an
// error, because a loop may deliberately read a retry topic of its own.
func (a *application[R]) checkOutputTopics(output []member.Output) {
	var last string
	for _, o := range output {
		topic := o.Record.Topic
		if topic == "" || a.l.cfg.oneTopic {
			topic = a.l.cfg.defaultTopic
		}
		if topic == last || topic == a.deadLetters.Topic {
			continue
		}
		last = topic
		if _, seen := a.l.checkedTopics.LoadOrStore(topic, true); !seen && a.l.readsTopic(topic) {
			a.Failed(scheduler.Failure{Op: "match topics", Err: fmt.Errorf("the loop will read its own output, because its pattern matches the topic %q: narrow the pattern", topic)})
		}
	}
}
