package outbox

import (
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Commit is a committed Kafka transaction of a relay.
type Commit struct {
	// Relay is the relay's name.
	Relay string
	// Rows is how many were sent.
	Rows int
	// CommitTime is how long it took to write and commit them.
	CommitTime time.Duration
}

// HookCommit is called after each commit with rows, unless its response was lost. Register hooks with
// netclient.WithHooks. They must be fast and safe for concurrent use.
type HookCommit interface {
	// OnRelayCommit is passed what was committed.
	OnRelayCommit(Commit)
}

// Failure is something that went wrong in a relay.
type Failure struct {
	// Relay is the relay's name.
	Relay string
	// Op is what failed: "lease", "recover", "select", "find topic", "send", "delete" or "count rows". It is
	// "set aside" for a row that Kafka rejects.
	Op string
	// Backoff is the delay before the next attempt. It is 0 if there is none, or if the operation is
	// reported for being slow and is still running.
	Backoff time.Duration
	// Fatal is true if a row was set aside, or Run ends.
	Fatal bool
	// Err is the cause. If a row was set aside, it wraps a [*RowError].
	Err error
}

// HookFailure is called when something fails or has taken 10 s, whether or not the relay continues. See
// [HookCommit] for how to register hooks.
type HookFailure interface {
	// OnRelayFailure is passed what has failed.
	OnRelayFailure(Failure)
}

// HookRun is called when Run starts and before it returns. See [HookCommit] for how to register hooks.
type HookRun interface {
	// OnRelayStart is passed the relay, whose Status the hook may read from then on.
	OnRelayStart(*Relay)
	// OnRelayStop is also passed the error of Run.
	OnRelayStop(r *Relay, err error)
}

// Stats holds a relay's totals, over all calls of Run.
type Stats struct {
	// Rows and Transactions are how many were committed. A commit whose response was lost is not counted.
	Rows, Transactions int64
	// SetAside is how many rows have failed.
	SetAside int64
	// Recoveries is how often the relay has read the receipts: when it became active, and after each error.
	Recoveries int64
	// RecoveredRows is the number of rows that a recovery found in the receipts, and that may still have
	// been in the table. A relay without receipts would have sent them twice.
	RecoveredRows int64
	// CommitTime is the time in successful transactions.
	CommitTime time.Duration
}

// Stats returns what the relay has done so far.
func (r *Relay) Stats() Stats {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.stats
}

func (r *Relay) log(level kgo.LogLevel, msg string, keyvals ...any) {
	r.tc.LoggerOf("outbox").Log(level, msg, append([]any{"relay", r.name}, keyvals...)...)
}

// reportCommit adds a commit to the stats, and passes it to the hooks.
func (r *Relay) reportCommit(c Commit) {
	r.update(func() {
		r.stats.Rows += int64(c.Rows)
		r.stats.Transactions++
		r.stats.CommitTime += c.CommitTime
		r.health.lastCommit = time.Now()
	})
	transport.CallHooks(r.tc, func(h HookCommit) { h.OnRelayCommit(c) })
}

// report passes a failure to the log and the hooks. It takes Op from Err.
func (r *Relay) report(f Failure) {
	if e, ok := errors.AsType[*Error](f.Err); ok {
		f.Op = e.Op
	}
	f.Relay = r.name
	level := kgo.LogLevelError
	if !f.Fatal {
		level = r.warnings.Level(kindOf(f))
	}
	r.log(level, "relay failure", "op", f.Op, "backoff", f.Backoff, "err", f.Err)
	transport.CallHooks(r.tc, func(h HookFailure) { h.OnRelayFailure(f) })
}

// kindOf returns the key under which repeated warnings of a failure are suppressed. It includes the topic and the error
// code, so that the warning for one does not suppress that for another.
func kindOf(f Failure) string {
	kind := f.Op
	if e, ok := errors.AsType[*topicError](f.Err); ok {
		kind += " " + e.topic
	}
	if e, ok := errors.AsType[*kerr.Error](f.Err); ok {
		kind += " " + e.Message
	}
	return kind
}

// reportBlocked reports a failure, and shows it in Status until something succeeds.
func (r *Relay) reportBlocked(f Failure) {
	r.update(func() { r.health.err = f.Err })
	r.report(f)
}

// reportSetAside counts and reports a row that has been set aside.
func (r *Relay) reportSetAside(err *RowError) {
	r.update(func() {
		r.stats.SetAside++
		r.health.setAsideAt = time.Now()
	})
	r.report(Failure{Fatal: true, Err: r.fail(opSetAside, err)})
}
