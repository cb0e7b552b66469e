package calltest_test

import (
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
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

// logbook searches the library's warnings and errors by their messages.
type logbook struct{ logger testkit.Log }

// find returns the lines of a level whose message begins with prefix.
func (b *logbook) find(level kgo.LogLevel, prefix string) []testkit.LogEntry {
	return slices.DeleteFunc(b.all(), func(l testkit.LogEntry) bool {
		return l.Level != level || !strings.HasPrefix(l.Message, prefix)
	})
}

// containing returns the lines whose message contains text.
func (b *logbook) containing(text string) []testkit.LogEntry {
	return slices.DeleteFunc(b.all(), func(l testkit.LogEntry) bool { return !strings.Contains(l.Message, text) })
}

func (b *logbook) all() []testkit.LogEntry { return b.logger.Entries() }

func hasLineBetween(lines []testkit.LogEntry, from, to time.Time) bool {
	return slices.ContainsFunc(lines, func(l testkit.LogEntry) bool { return !l.At.Before(from) && !l.At.After(to) })
}
