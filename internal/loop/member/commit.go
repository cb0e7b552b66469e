package member

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// queueCommitJob queues a job for the commit worker, and never blocks. The driver hands the job over after
// the step's other actions, because Go first runs the goroutine that was woken last, and commits limit the
// throughput.
func (m *Member[R]) queueCommitJob(job func()) { m.commitJobs = append(m.commitJobs, job) }

// queueOperation has the commit worker run an operation and post its result.
func (m *Member[R]) queueOperation(operation func() scheduler.Done[R]) {
	m.queueCommitJob(func() { m.post(operation()) })
}

// callsOf returns the driver's state for calls of the scheduler. It leaves out the calls that only dead-letter
// their records, since those were never started.
func (m *Member[R]) callsOf(scs []*scheduler.Call[R]) []*call {
	calls := make([]*call, 0, len(scs))
	for _, sc := range scs {
		if c := m.calls.of(sc); c != nil {
			calls = append(calls, c)
		}
	}
	return calls
}

// produce takes the output that the calls hold, and passes each record to the given function. For a dropped
// record, it only fails the promise.
func (m *Member[R]) produce(ctx context.Context, produce func(context.Context, *kgo.Record, func(*kgo.Record, error)), calls []*call) {
	for _, c := range calls {
		for _, o := range c.takeOutput() {
			promise := m.exclusive(o.Promise)
			if o.isDropped {
				promise(o.Record, kgo.ErrAborting)
			} else {
				produce(ctx, o.Record, promise)
			}
		}
	}
}

// startWrite lets a running call join the transaction. The commit worker begins the transaction, writes the
// output of earlier calls, and then wakes the call.
func (m *Member[R]) startWrite(w scheduler.Write[R]) {
	earlier := m.callsOf(w.Earlier)
	joining := m.calls.of(w.Call)
	m.queueCommitJob(func() {
		var done scheduler.Done[R]
		err := m.cfg.Destination.Begin(m.cfg.Contexts.Commit)
		if err == nil {
			m.produce(m.cfg.Contexts.Commit, m.cfg.Destination.Produce, earlier)
		} else {
			m.abort()
			done.Outcome = scheduler.Aborted
			done.Result = m.resultOf("begin", len(w.Call.Records), err)
		}
		m.post(done) // the scheduler must get this before the call's CallDone
		joining.joined <- err
	})
}

// startCommit has the commit worker commit calls, in the transaction that was written ahead if there is one.
func (m *Member[R]) startCommit(c scheduler.Commit[R]) {
	m.committing = &c
	m.commitBegan = time.Now()
	calls := m.callsOf(c.Calls)
	ahead := m.takeAhead()
	table := m.prepareTableTxn(c, calls, ahead)
	m.tableTxn = table
	m.queueOperation(func() scheduler.Done[R] {
		ahead.adopt()
		defer ahead.stop()
		return m.commit(c, calls, table)
	})
}

// commit carries out a Commit in the commit worker. It aborts the transaction after a failure or a trial.
func (m *Member[R]) commit(c scheduler.Commit[R], calls []*call, table *changelog.Txn) scheduler.Done[R] {
	ctx, cancel := m.commitContext(c)
	defer cancel()
	if res := m.cfg.Application.BeforeCommit(ctx, c.Calls); res != nil {
		m.abort()
		return scheduler.Done[R]{Outcome: scheduler.Aborted, Result: *res}
	}
	op, outcome, err := m.transact(ctx, c, calls, table)
	if err != nil || c.Trial {
		m.abort()
	}
	if err == nil {
		return scheduler.Done[R]{Outcome: scheduler.Succeeded}
	}
	if res, ok := m.changelogFailed(table, c.Calls); ok {
		return scheduler.Done[R]{Outcome: outcome, Result: res}
	}
	return scheduler.Done[R]{Outcome: outcome, Result: m.commitFailed(ctx, c, op, err)}
}

// isOfLastDeliveries reports whether a commit dead-letters records that a share group will not deliver again.
func isOfLastDeliveries[R comparable](c scheduler.Commit[R]) bool {
	return len(c.Calls) > 0 && c.Calls[0].LastDelivery
}

func rejectionsOf[R comparable](calls []*scheduler.Call[R]) (rejected []scheduler.Rejection[R]) {
	for _, call := range calls {
		rejected = append(rejected, call.Rejected...)
	}
	return rejected
}

// commitContext returns the context for a commit. That has no deadline before the shutdown, because a deadline
// would turn a slow commit into an unknown outcome.
func (m *Member[R]) commitContext(c scheduler.Commit[R]) (context.Context, func()) {
	contexts := m.cfg.Contexts
	hasOnlyOffsets := len(c.Calls) == 0
	switch {
	case hasOnlyOffsets && contexts.Work.Err() == nil: // such a commit is not worth waiting for StopTimeout
		return delayed(contexts.Run, commitLimit)
	case isOfLastDeliveries(c) && contexts.Run.Err() != nil:
		return contexts.Cleanup()
	}
	return contexts.Commit, func() {}
}

// startAbort has the commit worker abort the open transaction, or the one that was written ahead.
func (m *Member[R]) startAbort() {
	ahead := m.takeAhead()
	m.queueOperation(func() scheduler.Done[R] {
		ahead.stop()
		ahead.adopt()
		m.abort()
		return scheduler.Done[R]{}
	})
}

// transact writes and commits a transaction, or only writes it for a trial. If it fails, op names the step
// that has failed.
func (m *Member[R]) transact(ctx context.Context, c scheduler.Commit[R], calls []*call, table *changelog.Txn) (op string, _ scheduler.Outcome, _ error) {
	if err := m.cfg.Destination.Begin(ctx); err != nil {
		return "begin", scheduler.Aborted, err
	}
	if err := m.produceAll(ctx, c, calls, table); err != nil {
		return "commit", scheduler.Aborted, err
	}
	// Only a consumer group sends its offsets while the output is in flight. A share group must learn of
	// rejected output while the member still holds the input: once acknowledgements are staged, an abort
	// returns their records to the consumer.
	overlaps := m.overlapper != nil && m.partitions != nil && !c.Trial
	if overlaps {
		m.overlapper.StartOffsets(ctx, c)
	}
	err := m.cfg.Destination.Flush(ctx)
	if err != nil || c.Trial {
		return "commit", scheduler.Aborted, err
	}
	if overlaps {
		outcome, err := m.commitOverlapped(ctx, c)
		return "commit", outcome, err
	}
	outcome, err := m.cfg.Destination.Commit(ctx, c)
	return "commit", outcome, err
}

// produceAll passes the output, the changelog records and the dead letters of a commit to the destination.
func (m *Member[R]) produceAll(ctx context.Context, c scheduler.Commit[R], calls []*call, table *changelog.Txn) error {
	if m.overlapper != nil {
		release := m.overlapper.Gather()
		defer release()
	}
	m.produce(ctx, m.cfg.Destination.Produce, calls)
	if table != nil {
		m.cfg.Destination.(ChangelogWriter).WriteChangelog(ctx, table)
	}
	if c.Trial {
		return nil
	}
	return Reject(ctx, m.cfg.Destination, m.cfg.Source, &m.cfg.DeadLetters, rejectionsOf(c.Calls))
}

// abort aborts the destination's open transaction. If that fails, it only reports the failure.
func (m *Member[R]) abort() {
	ctx, cancel := m.cfg.Contexts.Cleanup()
	defer cancel()
	if err := m.cfg.Destination.Abort(ctx); err != nil {
		m.cfg.Application.Failed(scheduler.Failure{Op: "abort", Err: err})
	}
}

// finishCommit does nothing unless e is the result of the commit in progress. If that has succeeded, it applies
// the writes to the table and forgets the calls. isProgress reports whether the commit has moved the group
// forward, and only then is there a description.
func (m *Member[R]) finishCommit(e scheduler.Event) (_ Commit, isProgress bool) {
	done, ok := e.(scheduler.Done[R])
	c := m.committing
	if !ok || c == nil {
		return Commit{}, false
	}
	isCommitted := done.Outcome == scheduler.Succeeded && !c.Trial
	if isCommitted && m.tableTxn != nil {
		m.tableTxn.Committed()
	}
	m.committing = nil
	m.tableTxn = nil
	if !isCommitted || c.Refresh {
		return Commit{}, false
	}
	commit := Commit{Began: m.commitBegan, Took: time.Since(m.commitBegan)}
	commit.Accepted, commit.Rejected = countRecords(c.Calls)
	commit.PassedOver = m.reportPassedOver(c.Calls)
	m.observeOutput(c.Calls)
	for _, call := range c.Calls {
		m.calls.remove(call)
		if call.Began.Before(commit.Began) {
			commit.Began = call.Began
		}
	}
	return commit, true
}

func countRecords[R comparable](calls []*scheduler.Call[R]) (accepted, rejected int) {
	for _, c := range calls {
		accepted += len(c.Accepted)
		rejected += len(c.Rejected)
	}
	return accepted, rejected
}
