package testkit

import (
	"fmt"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// Log is a kgo.Logger that keeps warnings and errors. The zero value is ready for concurrent use.
type Log struct {
	mu    sync.Mutex
	lines []string
}

// Level implements kgo.Logger.
func (*Log) Level() kgo.LogLevel { return kgo.LogLevelWarn }

// Log implements kgo.Logger.
func (l *Log) Log(level kgo.LogLevel, msg string, keyvals ...any) {
	if level > kgo.LogLevelWarn {
		return
	}
	words := []string{level.String(), msg}
	for i := 0; i+1 < len(keyvals); i += 2 {
		words = append(words, fmt.Sprintf("%v=%v", keyvals[i], keyvals[i+1]))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, strings.Join(words, " "))
}

// Lines returns the lines that contain text, each in the form "WARN message key=value".
func (l *Log) Lines(text string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var lines []string
	for _, line := range l.lines {
		if strings.Contains(line, text) {
			lines = append(lines, line)
		}
	}
	return lines
}
