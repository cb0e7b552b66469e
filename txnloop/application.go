package txnloop

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/deadletter"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/looptxn"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/txnloop/internal/group"
	"github.com/ktxn/ktxn/txnsession"
)

// application is the handler as the member.Application of one member, whose records are of type R.
type application[R comparable] struct {
	l           *Loop
	number      int // the member's number in the loop, from 0
	contexts    *member.Contexts
	values      context.Context     // has the values of each call's context, which held output would otherwise keep in memory
	record      func(R) *kgo.Record // returns the kgo record in an R
	onLateUse   func(error)         // reportLate, which would otherwise be allocated for each call
	deadLetters member.DeadLetters
	group       *group.Source    // nil in a share group
	table       *changelog.Table // nil if the loop has none
	txns        *looptxn.Transactions
	turn        chan struct{} // if set, each call holds it: see group.Config.Turn

	deliveryCount func(R) int32 // nil in a consumer group

	member *member.Member[R] // nil until run

	handlerTime   atomic.Int64 // the nanoseconds spent in the handler since the last commit
	deniedCommits atomic.Int64 // how many commits lacked an ACL for their output, since the last that accepted a record
}

func newApplication[R comparable](l *Loop, contexts *member.Contexts, number int, record func(R) *kgo.Record) *application[R] {
	a := &application[R]{
		l: l, number: number, contexts: contexts, values: context.WithoutCancel(contexts.Work), record: record,
		deadLetters: member.DeadLetters{Builder: deadletter.Builder{Topic: l.cfg.deadLetters, Group: l.group, Name: l.group, Number: number, StackOf: stackOf}},
	}
	a.onLateUse = a.reportLate
	return a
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

// openTransactions sets a.txns, which run needs. It does no I/O.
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

// run runs the member until it ends. sched has the settings that depend on the kind of group, and run adds the others.
func (a *application[R]) run(
	sched scheduler.Config[R], src member.Source[R], acknowledge func(context.Context, *txnsession.Session, scheduler.Commit[R]) error,
) error {
	a.configureScheduler(&sched)
	m := member.New(member.Config[R]{
		Scheduler:           sched,
		Contexts:            a.contexts,
		Source:              src,
		Destination:         looptxn.Destination[R]{Transactions: a.txns, Acknowledge: acknowledge},
		Application:         a,
		DeadLetters:         a.deadLetters,
		Table:               a.table,
		Record:              a.record,
		FailOnDeliveryLimit: true,
		IsPaused:            a.l.paused.Load,
		OnGapsLimitSpeed:    a.adviseCommitPastGaps,
	})
	a.member = m
	a.l.members.add(m)
	return m.Run()
}

// configureScheduler adds the settings that are the same for both kinds of group.
func (a *application[R]) configureScheduler(sched *scheduler.Config[R]) {
	cfg := &a.l.cfg
	sched.Describe = func(r R, err error) error { return errorOf(a.record(r), err) }
	sched.IsForOther = func(r R) bool { return replaytag.IsForOther(a.record(r), a.l.group) }

	sched.Concurrency = cfg.concurrency
	sched.MaxRecords = cfg.maxRecords
	sched.StopsAtRecord = a.l.mayLeave
	sched.MaxBytes = cfg.maxBufferedBytes
	sched.BatchWait = cfg.batchWait
	sched.CommitWhenIdle = true

	sched.Retry = scheduler.Search
	sched.IsolateRetries = cfg.concurrency == 1
	sched.KeepsOrder = !cfg.probesAhead && !isLinked(a.l.handle) // the inbox rolls its probes back
	sched.RetryFor = cfg.retryFor
	sched.DeadLetters = cfg.deadLetters != ""
	sched.MaxBackoff = maxBackoff

	sched.CallTimeout = cfg.handlerTimeout
	sched.StallAfter = stallAfter
	sched.StopTimeout = cfg.stopTimeout
	sched.ErrStuck = ErrStuck
	sched.CallOp = opHandle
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

// maxDeniedCommits is how many commits in a row may lack an ACL for their output before a consumer group's Run ends.
// Only brokers whose metadata does not show the missing ACL get that far.
const maxDeniedCommits = 16

// OutputFailed treats it as an error of the handler if a broker has rejected the output because of its topic or its
// content. For any other error, and once maxDeniedCommits is reached, it returns nil, and the member decides.
func (a *application[R]) OutputFailed(_ int, err error) *scheduler.Result[R] {
	if errors.Is(err, kerr.TopicAuthorizationFailed) && !a.l.isShareGroup {
		denied := a.deniedCommits.Add(1)
		if denied >= maxDeniedCommits {
			return nil
		}
	}
	if member.IsTopicFault(err) {
		a.l.outputs.forget()
	} else if !transport.IsUnwritable(err) {
		return nil
	}
	return &scheduler.Result[R]{
		Mark:           scheduler.Mark{Verdict: scheduler.Retry, Err: err},
		OutputRejected: true,
		Failure:        &scheduler.Failure{Op: opProduce, Err: err},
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

// adviseReject recommends Tx.Reject in the log, once for the loop. Nothing else says why a consumer group with a few
// bad records is slow.
func (a *application[R]) adviseReject() {
	hasAdvised := a.l.hasAdvisedReject.Swap(true)
	if hasAdvised {
		return
	}
	a.l.log(kgo.LogLevelWarn, a.number, "each bad record holds up the records behind it for RetryFor; if the handler can tell that a record is bad, Tx.Reject avoids the wait",
		"retry_for", a.l.cfg.retryFor)
}

// Error returns the error with which Run ends. If one of the loop's transactional IDs could not be initialized, it
// names the ACL that may be missing.
func (a *application[R]) Error(op string, err error) error {
	base := a.l.cfg.idPrefix + a.l.group
	e, _ := errors.AsType[*txnsession.Error](err)
	isOfOwnID := e != nil && strings.HasPrefix(e.TransactionalID, base+"/")
	if isOfOwnID && e.Op == "initialize" {
		err = sources.NameIDsACL(err, base)
	}
	return a.l.fail(op, err)
}
