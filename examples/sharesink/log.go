package main

import (
	"errors"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/sharesink"
)

// workerLog passes a worker's warnings and errors to slog, except those that the example causes on
// purpose: the failures of its bad orders, and whatever follows the simulated kill.
type workerLog struct{ killed atomic.Bool }

func (*workerLog) Level() kgo.LogLevel { return kgo.LogLevelWarn }

func (l *workerLog) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	expected := l.killed.Load() || slices.ContainsFunc(keyvals, namesOnlyBadOrders)
	switch {
	case expected:
	case level == kgo.LogLevelError:
		slog.Error(msg, keyvals...)
	case level == kgo.LogLevelWarn:
		slog.Warn(msg, keyvals...)
	}
}

// namesOnlyBadOrders reports whether a logged value is the task's error for orders with badPrice.
func namesOnlyBadOrders(value any) bool {
	failed, _ := value.(sharesink.RecordErrors) // not errors.As: a joined error must be logged
	for r, err := range failed {
		isBadOrder := string(r.Value) == badPrice && errors.Is(err, errNotAPrice)
		if !isBadOrder {
			return false
		}
	}
	return len(failed) > 0
}
