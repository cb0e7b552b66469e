package transport

import (
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
)

const (
	// dialWarning begins the lines that kgo logs for each dial that fails.
	dialWarning = "unable to open connection to broker"
	// dialWarningEvery is how often one address is worth a warning.
	dialWarningEvery = 10 * time.Second
)

// limitDialWarnings returns an option that wraps the logger of opts in a dialLogger, or none. All kgo
// clients of a netclient copy the result from the lookup lane.
func limitDialWarnings(opts []kgo.Opt) ([]kgo.Opt, error) {
	if !kgocompat.MayContain(opts, "kgo.WithLogger") {
		return nil, nil
	}
	log, err := kgocompat.Peek[kgo.Logger](opts, kgo.WithLogger)
	if err != nil || log == nil {
		return nil, err
	}
	return []kgo.Opt{kgo.WithLogger(&dialLogger{Logger: log, warnedAt: make(map[string]time.Time)})}, nil
}

// dialLogger lowers repeated warnings about an unreachable broker to DEBUG. In an outage, every lane
// and group member dials it several times a second.
type dialLogger struct {
	kgo.Logger

	mu       sync.Mutex
	warnedAt map[string]time.Time // by address
}

func (l *dialLogger) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	if level == kgo.LogLevelWarn && strings.HasPrefix(msg, dialWarning) && l.isRepeat(keyvals) {
		level = kgo.LogLevelDebug
		if l.Level() < level {
			return
		}
	}
	l.Logger.Log(level, msg, keyvals...)
}

// isRepeat reports whether the line's address had a recent warning, and otherwise notes this one.
func (l *dialLogger) isRepeat(keyvals []any) bool {
	if len(keyvals) < 2 || keyvals[0] != "addr" {
		return false
	}
	addr, _ := keyvals[1].(string)
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.warnedAt, func(_ string, at time.Time) bool { return time.Since(at) >= dialWarningEvery })
	_, isRecent := l.warnedAt[addr]
	if !isRecent {
		l.warnedAt[addr] = time.Now()
	}
	return isRecent
}
