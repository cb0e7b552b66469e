package main

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/bench/report"
)

// waitLogger collects from debug lines how long commits wait for the claim log. It prints warnings.
type waitLogger struct {
	debug atomic.Bool

	mu    sync.Mutex
	waits []time.Duration
}

func (l *waitLogger) Level() kgo.LogLevel {
	if l.debug.Load() {
		return kgo.LogLevelDebug
	}
	return kgo.LogLevelWarn
}

func (l *waitLogger) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	if level <= kgo.LogLevelWarn {
		fmt.Fprintln(os.Stderr, msg, keyvals)
	}
	if msg != "claim validated" {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, v := range keyvals {
		if wait, ok := v.(time.Duration); ok {
			l.waits = append(l.waits, wait)
		}
	}
}

func (l *waitLogger) percentiles() (map[string]any, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.waits) == 0 {
		return nil, errors.New(`the consumers have logged no "claim validated" with a wait`)
	}
	stats := report.Percentiles(l.waits)
	stats["n"] = len(l.waits)
	return stats, nil
}
