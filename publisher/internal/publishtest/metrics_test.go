package publishtest_test

import (
	"errors"
	"sync"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/metrics"
	"github.com/ktxn/ktxn/publisher"
	"github.com/ktxn/ktxn/txnsession"
)

// meter collects the metrics of one process. It keeps the series of a closed publisher, so that the calls which end
// after Close are counted too.
type meter struct {
	*metrics.Collector

	mu       sync.Mutex
	observed map[string]int // how many durations were observed, by result
}

func newMeter() *meter {
	m := &meter{observed: make(map[string]int)}
	m.Collector = metrics.New(func(s metrics.Sample) {
		if s.Name == "ktxn.publisher.call.duration" {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.observed[s.Labels[1]]++
		}
	})
	return m
}

func (*meter) OnPublisherClose(*publisher.Publisher) {}

// result returns the label under which the call must be counted.
func (c *call) result() string {
	switch {
	case c.hasSucceeded():
		return "committed"
	case errors.Is(c.err, publisher.ErrRejected):
		return "rejected"
	case txnsession.IsOutcomeUnknown(c.err):
		return "unknown"
	}
	return "not_committed"
}

// checkMetrics requires that the metrics of p add up to what its callers were told. All calls must have returned.
func (p *process) checkMetrics() {
	told := make(map[string]int)
	for _, c := range p.calls {
		if c.process == p {
			told[c.result()]++
		}
	}
	counted := make(map[string]int)
	transactions := 0
	for _, s := range p.meter.Gather() {
		if s.Value == 0 {
			continue
		}
		switch s.Name {
		case "ktxn.publisher.calls":
			counted[s.Labels[1]] = int(s.Value)
		case "ktxn.publisher.transactions":
			transactions = int(s.Value)
		case "ktxn.publisher.repeated_calls":
			p.events.add(repeatedCall)
		case "ktxn.publisher.waiters":
			p.Fatalf("%v calls of %s still count as waiting for %s", s.Value, p.name, s.Labels[1])
		case "ktxn.publisher.stalled":
			require.True(p, p.plan.hasFaults() || p.plan.Fate != survives, "%v has stalled without a fault", s.Labels)
		}
	}
	require.Equal(p, told, counted, "the calls of %s, by result", p.name)
	require.Equal(p, told, p.meter.observed, "the durations of %s, by result", p.name)
	require.LessOrEqual(p, transactions, told["committed"]+told["unknown"], "each transaction has a call")
	require.GreaterOrEqual(p, transactions, min(told["committed"], 1))
}
