package calltest_test

import (
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

const droppedMetric = "ktxn.dropped_records"

// reportsDrop reports whether err is that of a Begin or Close after a dropped record.
func reportsDrop(err error) bool {
	return err != nil && strings.Contains(err.Error(), "a record without a promise was dropped")
}

// isCertainDrop reports whether only the metric and the log can tell the program that r is lost.
func (m *model) isCertainDrop(r *record) bool { return !r.isWatched() && m.isLeftOut(r) }

// checkDropsAreCounted bounds the metric. A record of a failed transaction may have been turned away or accepted.
func (m *model) checkDropsAreCounted() {
	least, most := 0, 0
	for _, r := range m.records {
		if m.seen.note("a drop must be counted", m.isCertainDrop(r)) {
			m.seen.note("a drop has the producer and context of a failed Do", r.isOfFailedDo() && r.call.start > r.do.leave.end)
			least++
		}
		if !r.isWatched() && m.committed[r] == nil {
			most++
		}
	}
	counted := 0
	for _, sample := range m.metrics.Gather() {
		if sample.Name == droppedMetric {
			counted += int(sample.Value)
		}
	}
	if counted < least || counted > most {
		m.Errorf("drop count: %s is %d, not between %d and %d", droppedMetric, counted, least, most)
	}
}

// checkDropsAreLogged requires an error for each drop, or in the minute before it, and no more than one a minute for
// each cause.
func (m *model) checkDropsAreLogged() {
	lines := m.log.find(kgo.LogLevelError, droppedMessage)
	for _, r := range m.records {
		if m.isCertainDrop(r) && !hasLineBetween(lines, r.call.started.Add(-time.Minute), r.call.ended) {
			m.Errorf("silent drop: %v", r)
		}
	}
	last := make(map[string]time.Time) // by message, which names the cause
	for _, line := range lines {
		if at, ok := last[line.Message]; ok && line.At.Sub(at) < time.Minute {
			m.Errorf("noisy log: repeated after %v: %v", line.At.Sub(at), line)
		}
		last[line.Message] = line.At
	}
}
