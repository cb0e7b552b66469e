package calltest_test

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// The beginnings of the messages that the checks look for.
const (
	droppedMessage        = "a record without a promise was dropped"
	blockedPromiseMessage = "a promise has not returned"
	fullPoolMessage       = "no session of the pool"

	preparedInDoMessage = "Do has failed after Prepare"
	nothingToEndMessage = "Complete has no transaction to end"
	noRecordsMessage    = "a resumed transaction has no records"
	waitingMessage      = "waiting for"

	expiredMessage      = "a polled record's lock expired"
	renewedMessage      = "a polled record is still unacknowledged"
	closeReleaseMessage = "Close is releasing a polled record"
	noEffectMessage     = "a mark has no effect"
	lastDeliveryMessage = "a record is unfinished in what may be its last delivery"
)

// logbook keeps the library's warnings and errors.
type logbook struct {
	mu    sync.Mutex
	lines []logLine
}

type logLine struct {
	at               time.Time
	level            kgo.LogLevel
	message, details string
}

func (l logLine) String() string {
	return fmt.Sprint(l.at.UTC().Format(clockFormat), " ", l.level, " ", l.message, " ", l.details)
}

func (*logbook) Level() kgo.LogLevel { return kgo.LogLevelWarn }

func (b *logbook) Log(level kgo.LogLevel, message string, keyvals ...any) {
	if level > kgo.LogLevelWarn {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.lines = append(b.lines, logLine{time.Now(), level, message, fmt.Sprintf("%v", keyvals)})
}

// find returns the lines of a level whose message begins with prefix.
func (b *logbook) find(level kgo.LogLevel, prefix string) []logLine {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(b.lines), func(l logLine) bool {
		return l.level != level || !strings.HasPrefix(l.message, prefix)
	})
}

// containing returns the lines whose message contains text.
func (b *logbook) containing(text string) []logLine {
	return slices.DeleteFunc(b.all(), func(l logLine) bool { return !strings.Contains(l.message, text) })
}

func (b *logbook) all() []logLine {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.lines)
}

func hasLineBetween(lines []logLine, from, to time.Time) bool {
	return slices.ContainsFunc(lines, func(l logLine) bool { return !l.at.Before(from) && !l.at.After(to) })
}
