package txnloop

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/looptxn"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/replaytag"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
	"github.com/ktxn/ktxn/txnloop/internal/group"
	"github.com/ktxn/ktxn/txnsession"
)

// application is the handler as the member.Application of one member, whose records are of type R.
type application[R comparable] struct {
	l             *Loop
	number        int
	contexts      *member.Contexts
	record        func(R) *kgo.Record
	deadLetters   member.DeadLetters
	group         *group.Source    // nil in a share group
	table         *changelog.Table // nil if the loop has none
	txns          *looptxn.Transactions
	turn          chan struct{} // if set, each call holds it: see group.Config.Turn
	handlerTime   atomic.Int64  // nanoseconds since the last commit
	deniedCommits atomic.Int64
}

func newApplication[R comparable](l *Loop, contexts *member.Contexts, number int, record func(R) *kgo.Record) *application[R] {
	return &application[R]{
		l: l, number: number, contexts: contexts, record: record,
		deadLetters: member.DeadLetters{Topic: l.cfg.deadLetters, Group: l.group, Name: l.group, Number: number, StackOf: stackOf},
	}
}

func (a *application[R]) checkDeadLetters() error {
	return sources.CheckDeadLetters(a.contexts.Run, a.l.tc, &a.deadLetters, maxBackoff, a.Failed)
}

// startFailed returns the error of a member that could not start, which is nil if it was told to stop.
func (a *application[R]) startFailed(err error) error {
	if member.StoppedAtStart(a.contexts.Run, err) {
		return nil
	}
	a.Failed(*scheduler.Ending("start", 0, err))
	return a.Error("start", err)
}

// stallAfter is how long a commit may take before it is reported.
const stallAfter = 10 * time.Second

// openTransactions does no I/O. It must precede run.
func (a *application[R]) openTransactions(ids func() (*sources.IDs, error)) (closeTransactions func()) {
	cfg := &a.l.cfg
	a.txns = looptxn.New(looptxn.Config{
		Client: a.l.nc, IDs: ids, LargeTopic: cfg.deadLetters, ForLoop: true, MaxBackoff: maxBackoff, Report: a.Failed,
		SessionOpts: []txnsession.Opt{cfg.transactionTimeout()},
		// Without a linger, the first record of a transaction would leave in a request of its own.
		ProducerOpts: append([]kgo.ProducerOpt{kgo.ProducerLinger(10 * time.Millisecond)}, cfg.producerOpts...),
	})
	return func() {
		ctx, cancel := a.contexts.Cleanup()
		defer cancel()
		a.txns.Close(ctx)
	}
}

// run runs the member. sched has the settings that depend on the kind of group.
func (a *application[R]) run(
	sched scheduler.Config[R], src member.Source[R], acknowledge func(context.Context, *txnsession.Session, scheduler.Commit[R]) error,
) error {
	cfg := &a.l.cfg
	sched.Describe = func(r R, err error) error { return errorOf(a.record(r), err) }
	sched.IsForOther = func(r R) bool { return replaytag.IsForOther(a.record(r), a.l.group) }
	sched.Concurrency, sched.MaxRecords, sched.MaxBytes, sched.CommitWhenIdle = cfg.concurrency, cfg.maxRecords, cfg.maxBufferedBytes, true
	sched.Retry, sched.IsolateRetries, sched.RetryFor = scheduler.Search, cfg.concurrency == 1, cfg.retryFor
	sched.DeadLetters, sched.MaxBackoff = cfg.deadLetters != "", maxBackoff
	sched.CallTimeout, sched.StallAfter, sched.StopTimeout = cfg.handlerTimeout, stallAfter, cfg.stopTimeout
	sched.ErrStuck, sched.CallOp, sched.BatchWait = ErrStuck, opHandle, cfg.batchWait
	m := member.New(member.Config[R]{
		Scheduler: sched, Contexts: a.contexts, Source: src, Destination: looptxn.Destination[R]{Transactions: a.txns, Acknowledge: acknowledge},
		Application: a, DeadLetters: a.deadLetters, FailOnDeliveryLimit: true, IsPaused: a.l.paused.Load,
		OnGapsLimitSpeed: a.adviseCommitPastGaps, Record: a.record, Table: a.table,
	})
	a.l.members.add(m)
	return m.Run()
}

func (a *application[R]) adviseCommitPastGaps(p scheduler.PartitionID) {
	a.l.log(kgo.LogLevelWarn, a.number, "most calls are idle, because their results would wait for a slow key; CommitPastGaps lets other keys continue",
		"topic", p.Topic, "partition", p.Index)
}

func (*application[R]) Panicked(value any, stack []byte) error { return panicked(value, stack) }

func panicked(value any, stack []byte) error { return &PanicError{Value: value, Stack: stack} }

func (*application[R]) BeforeCommit(context.Context, []*scheduler.Call[R]) *scheduler.Result[R] {
	return nil
}

// maxDeniedCommits in a row end a consumer group's Run. Only brokers whose metadata does not show the
// missing ACL get that far.
const maxDeniedCommits = 16

// OutputFailed treats output that is rejected for what it is as an error of the handler.
func (a *application[R]) OutputFailed(_ int, err error) *scheduler.Result[R] {
	switch {
	case errors.Is(err, kerr.TopicAuthorizationFailed) && !a.l.isShareGroup && a.deniedCommits.Add(1) >= maxDeniedCommits:
		return nil
	case member.IsTopicFault(err):
		a.l.outputs.forget()
	case !member.IsUnwritable(err):
		return nil
	}
	return &scheduler.Result[R]{
		Mark: scheduler.Mark{Verdict: scheduler.Retry, Err: err}, OutputRejected: true, Failure: &scheduler.Failure{Op: opProduce, Err: err},
	}
}

func (a *application[R]) Committed(c member.Commit) {
	if c.Accepted > 0 {
		a.deniedCommits.Store(0)
	}
	a.l.reportCommit(Commit{
		Group: a.l.group, Member: a.number, Records: c.Accepted + c.Rejected, DeadLetters: c.Rejected,
		HandlerTime: time.Duration(a.handlerTime.Swap(0)), CommitTime: c.Took,
	}, c.PassedOver)
}

func (a *application[R]) Failed(f scheduler.Failure) {
	a.l.reportFailure(a.number, f)
	if f.Op == scheduler.OpDeadLettered && !a.l.isShareGroup {
		a.adviseReject()
	}
}

// adviseReject logs once, because nothing else says why a consumer group with a few bad records is slow.
func (a *application[R]) adviseReject() {
	if a.l.hasAdvisedReject.Swap(true) {
		return
	}
	a.l.log(kgo.LogLevelWarn, a.number, "each bad record holds up the records behind it for RetryFor; if the handler can tell that a record is bad, Tx.Reject avoids the wait",
		"retry_for", a.l.cfg.retryFor)
}

func (a *application[R]) Error(op string, err error) error {
	base := a.l.cfg.idPrefix + a.l.group
	if e, ok := errors.AsType[*txnsession.Error](err); ok && e != nil && e.Op == "initialize" && strings.HasPrefix(e.TransactionalID, base+"/") {
		err = sources.NameIDsACL(err, base)
	}
	return a.l.fail(op, err)
}
