package sharesink

import (
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// Commit is the progress of a task: acknowledgements that a broker has
// accepted, or a committed transaction. Acknowledgements outside of
// transactions are reported as the responses arrive, so one commit may be
// reported in parts.
type Commit struct {
	Worker, Group string
	Task          int
	// Accepted and Rejected are the numbers of records that the task has
	// taken and rejected. Rejected includes the dead letters.
	Accepted, Rejected int
	// DeadLettered is how many of the rejected records are in the dead
	// letter topic.
	DeadLettered int
	// Age is the time since the first of the records was polled. If it is
	// not known which commit an acknowledgement belongs to, it is the time
	// since the first record of the current one.
	Age time.Duration
}

// HookCommit is called when records are accepted or rejected.
//
// Register hooks with netclient.WithHooks. They must be fast and safe for
// concurrent use.
type HookCommit interface {
	// OnSinkCommit is passed what was committed.
	OnSinkCommit(Commit)
}

// Failure is something that went wrong in a task.
type Failure struct {
	Worker, Group string
	Task          int
	// Op is what failed, as in Error.Op.
	Op string
	// Records is how many records are released, put again or rejected
	// because of it.
	Records int
	// Backoff is how long it takes until the next try, or 0 if there is none.
	Backoff time.Duration
	// Fatal is true if trying again does not help: the records are
	// rejected, or the task ends.
	Fatal bool
	// Err is the cause, as in Error.Err.
	Err error
}

// HookFailure is called when something fails, whether or not the worker
// continues. See [HookCommit] for how to register hooks.
type HookFailure interface {
	// OnSinkFailure is passed what has failed.
	OnSinkFailure(Failure)
}

// HookRun is called when Run starts and before it returns. See [HookCommit] for
// how to register hooks.
type HookRun interface {
	// OnSinkStart is passed Config.Name and Config.Group.
	OnSinkStart(worker, group string)
	// OnSinkStop is also passed the error of Run.
	OnSinkStop(worker, group string, err error)
}

// Committed reports a transaction. Outside of transactions, onAcks reports the acknowledgements.
func (r *runner) Committed(c member.Commit) {
	r.retries.committed()
	if r.atLeastOnce == nil {
		r.reportCommit(Commit{Accepted: c.Accepted, Rejected: c.Rejected, Age: time.Since(c.Began)})
	}
}

// reportCommit tells the hooks about a commit.
func (r *runner) reportCommit(c Commit) {
	if c.Accepted == 0 && c.Rejected == 0 {
		return
	}
	if r.cfg.DeadLetterTopic != "" {
		c.DeadLettered = c.Rejected // a record is rejected only once its dead letter is written
	}
	c.Worker = r.cfg.Name
	c.Group = r.cfg.Group
	c.Task = r.id
	transport.CallHooks(door.Of(r.w.nc), func(h HookCommit) { h.OnSinkCommit(c) })
}

// reportNoRenewals reports, once for all tasks, that locks cannot be renewed.
func (r *runner) reportNoRenewals(why error) {
	r.w.noRenewals.Do(func() { r.Failed(scheduler.Failure{Op: "renew", Err: why}) })
}

// Failed tells the log and the hooks about a failure.
func (r *runner) Failed(of scheduler.Failure) {
	f := Failure{Worker: r.cfg.Name, Group: r.cfg.Group, Task: r.id, Op: of.Op, Records: of.Records, Backoff: of.Backoff, Fatal: of.Fatal, Err: of.Err}
	level := kgo.LogLevelWarn
	switch {
	case f.Backoff > 0:
		level = kgo.LogLevelInfo // retryLog warns if the retries continue
	case f.Fatal:
		level = kgo.LogLevelError
	}
	keyvals := []any{"worker", f.Worker, "task", f.Task, "op", f.Op,
		"records", f.Records, "backoff", f.Backoff, "fatal", f.Fatal, "err", f.Err}
	if stack := stackOf(f.Err); stack != nil {
		keyvals = append(keyvals, "stack", string(stack))
	}
	r.w.log.Log(level, "sink failure", keyvals...)
	if f.Backoff > 0 {
		r.retries.failed(r.w.log, f)
	}
	transport.CallHooks(door.Of(r.w.nc), func(h HookFailure) { h.OnSinkFailure(f) })
}

// retryLog warns of retries that continue for 5 s, and then once a minute.
type retryLog struct {
	mu      sync.Mutex
	waiting *transport.WaitLog // nil unless a retry is pending
	retryAt time.Time          // when the backoff of the last failure ends
}

// failed adds a failure that will be retried to the current streak, or begins a streak.
func (l *retryLog) failed(log kgo.Logger, f Failure) {
	l.mu.Lock()
	defer l.mu.Unlock()
	isStreakOld := time.Since(l.retryAt) > time.Minute // an idle task commits nothing that would end a streak
	if l.waiting == nil || isStreakOld {
		l.waiting = new(transport.NewWaitLog(log, "a share sink's retries to succeed"))
	}
	l.retryAt = time.Now().Add(f.Backoff)
	l.waiting.Failed(f.Err, "worker", f.Worker, "task", f.Task, "op", f.Op, "records", f.Records)
}

// committed ends the streak, unless a retry is still in its backoff. The commit was then one of other records.
func (l *retryLog) committed() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.waiting != nil && !time.Now().Before(l.retryAt) {
		l.waiting.Over()
		l.waiting = nil
	}
}
