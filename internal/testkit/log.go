package testkit

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Log is a kgo.Logger that keeps its entries. The zero value asks for warnings and errors, and is ready for
// concurrent use. Like kgo.BasicLogger, it leaves checking the level to its caller.
type Log struct {
	Verbosity kgo.LogLevel // set it to kgo.LogLevelInfo or kgo.LogLevelDebug to get more than warnings

	mu      sync.Mutex
	entries []LogEntry
}

// LogEntry is one call of a [Log].
type LogEntry struct {
	At      time.Time
	Level   kgo.LogLevel
	Message string
	Fields  map[string]string // the value of each key, formatted with %v
	Line    string            // the whole entry, in the form "WARN message key=value"
}

// String returns the time of day and the line.
func (e LogEntry) String() string { return e.At.UTC().Format("15:04:05.000 ") + e.Line }

// Level implements kgo.Logger.
func (l *Log) Level() kgo.LogLevel { return max(l.Verbosity, kgo.LogLevelWarn) }

// Log implements kgo.Logger.
func (l *Log) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	fields := make(map[string]string)
	words := []string{level.String(), msg}
	for i := 0; i+1 < len(keyvals); i += 2 {
		key, value := fmt.Sprint(keyvals[i]), fmt.Sprint(keyvals[i+1])
		fields[key] = value
		words = append(words, key+"="+value)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries = append(l.entries, LogEntry{At: time.Now(), Level: level, Message: msg, Fields: fields, Line: strings.Join(words, " ")})
}

// Entries returns the entries whose lines contain all of the texts, oldest first.
func (l *Log) Entries(texts ...string) []LogEntry {
	l.mu.Lock()
	defer l.mu.Unlock()
	var found []LogEntry
	for _, e := range l.entries {
		isMissing := func(text string) bool { return !strings.Contains(e.Line, text) }
		if !slices.ContainsFunc(texts, isMissing) {
			found = append(found, e)
		}
	}
	return found
}

// Count returns how many lines contain all of the texts.
func (l *Log) Count(texts ...string) int { return len(l.Entries(texts...)) }

// Lines returns the lines that contain all of the texts, each in the form "WARN message key=value".
func (l *Log) Lines(texts ...string) []string {
	var lines []string
	for _, e := range l.Entries(texts...) {
		lines = append(lines, e.Line)
	}
	return lines
}

// Messages returns the message of each entry, without its level and fields.
func (l *Log) Messages() []string {
	var messages []string
	for _, e := range l.Entries() {
		messages = append(messages, e.Message)
	}
	return messages
}
