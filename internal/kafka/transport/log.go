package transport

import (
	"context"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// levelLogger wraps the user's logger for the whole module and drops lines above its level.
// Loggers such as kgo.BasicLogger print every line because they rely on kgo to filter.
type levelLogger struct{ kgo.Logger }

func (l levelLogger) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	if level <= l.Level() {
		l.Logger.Log(level, msg, keyvals...)
	}
}

// slogLogger writes warnings and errors to slog.Default, after the name of a package. It stands in for the
// user's logger, or a program without one would retry and wait in silence. kgo's own clients do not get it,
// because they warn of failures that the next attempt repairs.
type slogLogger struct{ pkg string }

func (slogLogger) Level() kgo.LogLevel { return kgo.LogLevelWarn }

func (l slogLogger) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	switch level {
	case kgo.LogLevelWarn:
		slog.Default().Log(context.Background(), slog.LevelWarn, l.pkg+": "+msg, keyvals...)
	case kgo.LogLevelError:
		slog.Default().Log(context.Background(), slog.LevelError, l.pkg+": "+msg, keyvals...)
	default:
	}
}

// Logger returns the user's logger, which drops lines above its level. Without one, warnings and errors go
// to slog.Default.
func (c *Client) Logger() kgo.Logger { return c.log }

// LoggerOf is Logger, but its lines in slog.Default begin with pkg instead of "ktxn".
func (c *Client) LoggerOf(pkg string) kgo.Logger {
	if _, isFallback := c.log.(slogLogger); isFallback {
		return slogLogger{pkg}
	}
	return c.log
}

// Warnings limits the warnings of each kind to one a minute. The zero value is ready for concurrent use.
type Warnings struct {
	mu sync.Mutex
	at map[string]time.Time // when each kind was last logged
}

// Warnings returns the limits that all sessions and producers of the client share.
func (c *Client) Warnings() *Warnings { return &c.warnings }

// IsDue reports whether no line of this kind was due in the last minute. If so, the caller logs one.
func (w *Warnings) IsDue(kind string) bool { return w.IsDueAfter(kind, time.Minute) }

// IsFirst reports whether no line of this kind has ever been due. If so, the caller logs one.
func (w *Warnings) IsFirst(kind string) bool { return w.IsDueAfter(kind, math.MaxInt64) }

// IsDueAfter is IsDue with another pause than a minute.
func (w *Warnings) IsDueAfter(kind string, pause time.Duration) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last, ok := w.at[kind]; ok && time.Since(last) < pause {
		return false
	}
	if w.at == nil {
		w.at = make(map[string]time.Time)
	}
	w.at[kind] = time.Now()
	return true
}

// Level returns WARN if a line of this kind is due, and otherwise DEBUG.
func (w *Warnings) Level(kind string) kgo.LogLevel {
	if w.IsDue(kind) {
		return kgo.LogLevelWarn
	}
	return kgo.LogLevelDebug
}

const (
	// LongWait is how long an operation may keep failing before it is logged.
	LongWait     = 5 * time.Second
	waitLogEvery = time.Minute // time between two warnings about one wait
)

// WaitLog logs long waits. After LongWait, and then once a minute, it logs a warning with
// the subject of the wait and the last error. Call Failed after each failed attempt and
// Over on success. A WaitLog is not safe for concurrent use.
type WaitLog struct {
	log     kgo.Logger
	what    string // what is awaited, such as "another transaction to end"
	began   time.Time
	next    time.Time // when the next line is due
	logged  bool      // a warning was logged for this wait
	keyvals []any     // fields of the last warning
}

// NewWaitLog returns a WaitLog for a wait that begins now. what completes the log line "still
// waiting for".
func NewWaitLog(log kgo.Logger, what string) WaitLog { return NewWaitLogSince(log, what, time.Now()) }

// NewWaitLogSince is NewWaitLog for a wait that began earlier.
func NewWaitLogSince(log kgo.Logger, what string, began time.Time) WaitLog {
	return WaitLog{log: log, what: what, began: began, next: began.Add(LongWait)}
}

// Failed records that an attempt failed with err and will be retried. keyvals are added to
// the log line, as with kgo.Logger.
func (w *WaitLog) Failed(err error, keyvals ...any) {
	now := time.Now()
	if now.Before(w.next) {
		return
	}
	w.next = now.Add(waitLogEvery)
	w.logged = true
	w.keyvals = keyvals
	w.write(kgo.LogLevelWarn, "still waiting for ", "err", err)
}

// Over records that the operation succeeded and resets w for another wait.
func (w *WaitLog) Over() {
	if w.logged {
		w.write(kgo.LogLevelInfo, "no longer waiting for ")
	}
	*w = NewWaitLog(w.log, w.what)
}

func (w *WaitLog) write(level kgo.LogLevel, msg string, more ...any) {
	keyvals := append(slices.Clip(w.keyvals), "for", time.Since(w.began).Round(time.Second))
	w.log.Log(level, msg+w.what, append(keyvals, more...)...)
}
