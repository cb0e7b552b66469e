package transport

import (
	"slices"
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

// quietLogger is used if the user gave no logger.
type quietLogger struct{}

func (quietLogger) Level() kgo.LogLevel              { return kgo.LogLevelNone }
func (quietLogger) Log(kgo.LogLevel, string, ...any) {}

const (
	// LongWait is how long an operation may keep failing before it is logged.
	LongWait     = 5 * time.Second
	waitLogEvery = time.Minute // after the first line
)

// WaitLog logs long waits. After LongWait, and then once a minute, it logs a warning with
// the subject of the wait and the last error. Call Failed after each failed attempt and
// Over on success. A WaitLog is not safe for concurrent use.
type WaitLog struct {
	log     kgo.Logger
	what    string
	began   time.Time
	next    time.Time // when the next line is due
	logged  bool
	keyvals []any // of the last line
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
	w.next, w.logged, w.keyvals = now.Add(waitLogEvery), true, keyvals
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
