package txnloop

import (
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop"
)

// Commit is a committed transaction.
type Commit struct {
	// Group is the loop's group, and Member the number of its member, from 0.
	Group  string
	Member int
	// Records is how many records of the input are done, and DeadLetters how many of them
	// have gone to that topic. Both are 0 if the group has only moved past markers.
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

// Failure is something that went wrong in a member.
type Failure struct {
	// Group is the loop's group, and Member the number of its member, from 0.
	Group  string
	Member int
	// Op is what failed: "handle", "produce", "commit", "poll" and so on. It is "give up" for
	// a record that has become a dead letter after RetryFor.
	Op string
	// Records is how many records are concerned.
	Records int
	// Backoff is how long it takes until the next try, or 0 if there is none.
	Backoff time.Duration
	// Fatal is true if the records are given up, or Run ends.
	Fatal bool
	// Err is the cause.
	Err error
}

// HookFailure is called when something fails, whether or not the loop goes on. See
// [HookCommit] for how to register hooks.
type HookFailure interface {
	// OnLoopFailure is passed what has failed.
	OnLoopFailure(Failure)
}

// Stats are the sums of all members and runs of a loop.
type Stats struct {
	// Records is how many records of the input are done, and DeadLetters how many of them
	// have gone to that topic.
	Records, DeadLetters int64
	// Transactions is how many were committed.
	Transactions int64
	// Retries is how often records had to be processed again after a failure.
	Retries int64
	// HandlerTime is the time in the handler, and CommitTime that in successful commits.
	HandlerTime, CommitTime time.Duration
}

// Stats returns what the loop has done so far. Any goroutine may call it.
func (l *Loop) Stats() Stats {
	l.figures.mu.Lock()
	defer l.figures.mu.Unlock()
	return l.figures.Stats
}

// figures is what the members of a loop count together.
type figures struct {
	Stats

	mu       sync.Mutex
	warnedAt map[string]time.Time // by Failure.Op
}

func (f *figures) update(change func(*figures)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(f)
}

func (w *worker[R]) noteCall(took time.Duration) {
	w.handlerTime.Add(int64(took))
	w.l.figures.update(func(f *figures) { f.HandlerTime += took })
}

func (w *worker[R]) reportCommit(c Commit) {
	c.Group, c.Member, c.HandlerTime = w.l.group, w.m.Number, time.Duration(w.handlerTime.Swap(0))
	w.l.figures.update(func(f *figures) {
		f.Transactions++
		f.Records += int64(c.Records)
		f.DeadLetters += int64(c.DeadLetters)
		f.CommitTime += c.CommitTime
	})
	w.l.tc.EachHook(func(h kgo.Hook) {
		if h, ok := h.(HookCommit); ok {
			h.OnLoopCommit(c)
		}
	})
}

func (w *worker[R]) reportLate(err error) { w.Failed(loop.Failure{Op: "use Tx", Err: err}) }

// warnEvery is how often failures of one kind are a warning. The others are logged at DEBUG.
const warnEvery = time.Minute

func (f *figures) levelOf(op string) kgo.LogLevel {
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.warnedAt[op]) <= warnEvery {
		return kgo.LogLevelDebug
	}
	f.warnedAt[op] = time.Now()
	return kgo.LogLevelWarn
}

// logRejected keeps a handler from emptying a topic into the dead letters without a word.
func (w *worker[R]) logRejected(reject []loop.Rejection[R]) {
	if len(reject) > 0 {
		w.l.tc.Logger().Log(w.l.figures.levelOf("reject"), "the handler rejects records", "group", w.l.group, "member", w.m.Number,
			"records", len(reject), "topic", w.m.DeadLetterTopic, "err", errorOf(w.record(reject[0].Record), reject[0].Err))
	}
}

// Failed tells the log and the hooks about a failure.
func (w *worker[R]) Failed(of loop.Failure) {
	f := Failure{Group: w.l.group, Member: w.m.Number, Op: of.Op, Records: of.Records, Backoff: of.Backoff, Fatal: of.Fatal, Err: of.Err}
	if f.Backoff > 0 && f.Records > 0 {
		w.l.figures.update(func(sums *figures) { sums.Retries++ })
	}
	level := kgo.LogLevelError
	if !f.Fatal {
		level = w.l.figures.levelOf(f.Op)
	}
	keyvals := []any{"group", f.Group, "member", f.Member, "op", f.Op, "records", f.Records, "backoff", f.Backoff, "err", f.Err}
	if stack := stackOf(f.Err); stack != nil {
		keyvals = append(keyvals, "stack", string(stack))
	}
	w.l.tc.Logger().Log(level, "loop failure", keyvals...)
	w.l.tc.EachHook(func(h kgo.Hook) {
		if h, ok := h.(HookFailure); ok {
			h.OnLoopFailure(f)
		}
	})
}
