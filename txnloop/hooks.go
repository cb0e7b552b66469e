package txnloop

import (
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/txnloop/internal/group"
)

// Commit is a committed transaction.
type Commit struct {
	// Group is the loop's group, and Member the number of its member, from 0.
	Group  string
	Member int
	// Records is the number of input records committed, and DeadLetters is how many of them
	// were dead-lettered. Both are 0 if the commit only moved the offsets past transaction
	// markers.
	Records, DeadLetters int
	// HandlerTime is the time in the handler since the member's last commit, calls that
	// failed included. CommitTime is how long it took to finish writing and to commit.
	HandlerTime, CommitTime time.Duration
}

// HookCommit is called after each commit. Register hooks with netclient.WithHooks. They must
// be fast and safe for concurrent use.
type HookCommit interface {
	// OnLoopCommit is passed what was committed.
	OnLoopCommit(Commit)
}

// Failure describes an error in one of a loop's members, as passed to [HookFailure]. The
// [monitoring reference] lists every value of Op.
//
// [monitoring reference]: https://github.com/ktxn/ktxn/blob/main/docs/reference/txnloop-monitoring.md
type Failure struct {
	// Group is the loop's group, and Member the number of its member, from 0.
	Group  string
	Member int
	// Op is what failed: "handle", "produce", "commit", "poll" and so on. It is "give up" for a
	// record that has been dead-lettered after RetryFor.
	Op string
	// Records is how many records are affected.
	Records int
	// Backoff is the delay before the next attempt, or 0 if there is none.
	Backoff time.Duration
	// Fatal is true if the records are dead-lettered, or Run ends.
	Fatal bool
	// Err is the cause. If a single record has failed, it wraps a [*RecordError].
	Err error
}

// HookFailure is called when something fails, whether or not the loop continues, and
// every few seconds while the loop cannot fetch or commit. See [HookCommit] for how to
// register hooks.
type HookFailure interface {
	// OnLoopFailure is passed what has failed.
	OnLoopFailure(Failure)
}

// HookRun is called when Run starts and before it returns. All commits of that Run are reported in
// between. See [HookCommit] for how to register hooks.
type HookRun interface {
	// OnLoopStart is passed the loop, whose Status the hook may read from then on.
	OnLoopStart(*Loop)
	// OnLoopStop is also passed the error of Run.
	OnLoopStop(l *Loop, err error)
}

// Stats holds a loop's totals, over all its members and all calls of Run.
type Stats struct {
	// Records is the number of input records committed, and DeadLetters is how many of them
	// were dead-lettered.
	Records, DeadLetters int64
	// Transactions is how many were committed.
	Transactions int64
	// Retries is how often records had to be processed again after a failure.
	Retries int64
	// HandlerTime is the time in the handler, and CommitTime that in successful commits.
	HandlerTime, CommitTime time.Duration
	// PassedOver is how many of Records never reached the handler, because they are dead letters
	// that were replayed for another group.
	PassedOver int64
}

// Stats returns what the loop has done so far. It is safe for concurrent use.
func (l *Loop) Stats() Stats {
	l.metrics.mu.Lock()
	defer l.metrics.mu.Unlock()
	return l.metrics.Stats
}

// metrics holds the counters shared by all members.
type metrics struct {
	Stats

	mu sync.Mutex
}

func (m *metrics) update(change func(*Stats)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change(&m.Stats)
}

func (l *Loop) log(level kgo.LogLevel, number int, msg string, keyvals ...any) {
	l.tc.LoggerOf("txnloop").Log(level, msg, append([]any{"group", l.group, "member", number}, keyvals...)...)
}

func (l *Loop) reportCommit(c Commit, passedOver int) {
	l.metrics.update(func(s *Stats) {
		s.Transactions++
		s.Records += int64(c.Records)
		s.DeadLetters += int64(c.DeadLetters)
		s.PassedOver += int64(passedOver)
		s.CommitTime += c.CommitTime
	})
	transport.CallHooks(l.tc, func(h HookCommit) { h.OnLoopCommit(c) })
}

// reportFailure passes a failure of a member to the log and the hooks.
func (l *Loop) reportFailure(number int, of scheduler.Failure) {
	f := Failure{Group: l.group, Member: number, Op: of.Op, Records: of.Records, Backoff: of.Backoff, Fatal: of.Fatal, Err: of.Err}
	if f.Backoff > 0 && f.Records > 0 {
		l.metrics.update(func(s *Stats) { s.Retries++ })
	}
	var level kgo.LogLevel
	switch {
	case f.Fatal:
		level = kgo.LogLevelError
	case f.Op == group.OpRecreated || f.Op == group.OpReset:
		level = kgo.LogLevelWarn
	default:
		level = l.warnings.Level(f.Op)
	}
	keyvals := []any{"op", f.Op, "records", f.Records, "backoff", f.Backoff, "err", f.Err}
	if stack := stackOf(f.Err); stack != nil {
		keyvals = append(keyvals, "stack", string(stack))
	}
	l.log(level, number, "loop failure", keyvals...)
	transport.CallHooks(l.tc, func(h HookFailure) { h.OnLoopFailure(f) })
}
