package calltest_test

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/testkit"
)

const (
	// longWait is a little more than the minute after which a wait is logged.
	longWait = 61 * time.Second
	// grace is how long a call may outlast its context. Do and Close allow themselves up to 10 s.
	grace = 11 * time.Second
)

// checkWaitsAreLogged requires that nothing hangs without a log line, or past its deadline.
func (m *model) checkWaitsAreLogged() {
	promises := m.log.find(kgo.LogLevelWarn, blockedPromiseMessage)
	pools := m.log.find(kgo.LogLevelWarn, fullPoolMessage)
	for _, c := range m.calls {
		if !c.deadline.IsZero() && c.ended.Sub(c.deadline) > grace && c.took() > grace {
			m.Errorf("ignored deadline: %v", c)
		}
		isLong := c.took() >= longWait
		var explanations []testkit.LogEntry
		switch {
		case m.seen.note("a promise blocks for a minute", isLong && c.op == opPromise):
			explanations = promises
		case m.seen.note("a caller waits a minute for the pool", isLong && c.op.borrows()):
			explanations = pools
		case isLong:
			explanations = slices.Concat(promises, m.linesOfFaults())
		default:
			continue
		}
		if !hasLineBetween(explanations, c.started, c.ended) {
			m.Errorf("silent wait: %v", c)
		}
	}
}

// linesOfFaults returns the warnings that may explain a wait for the cluster.
func (m *model) linesOfFaults() []testkit.LogEntry {
	return slices.DeleteFunc(m.log.find(kgo.LogLevelWarn, ""), func(l testkit.LogEntry) bool { return m.wasHealthyUntil(l.At) })
}
