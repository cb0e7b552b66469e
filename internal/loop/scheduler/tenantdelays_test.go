package scheduler_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

type period struct{ from, to time.Duration }

// overlap returns how much of p the others cover. They must be sorted by their start.
func (p period) overlap(others []period) (covered time.Duration) {
	for _, other := range others {
		if from, to := max(p.from, other.from), min(p.to, other.to); from < to {
			covered += to - from
			p.from = to
		}
	}
	return covered
}

// handlerCall is a call as the application sees it.
type handlerCall struct {
	period

	tenants  []*tenant
	isUndone bool
}

// delayLog checks rule 10 for one healthy tenant, with the first two exceptions in docs/reference/txnloop-concurrency.md.
// It uses none of the scheduler's state, so a wrong estimate there excuses nothing.
type delayLog struct {
	calls []handlerCall
	waits []period // from the arrival of each healthy record to its commit
}

func (l *delayLog) noteCall(during period, jobs []job, isUndone bool) {
	c := handlerCall{period: during, isUndone: isUndone}
	for _, j := range jobs {
		if !slices.Contains(c.tenants, j.tenant) {
			c.tenants = append(c.tenants, j.tenant)
		}
	}
	l.calls = append(l.calls, c)
}

// exceptions returns the calls for which healthy may wait although rule 10 allows only one:
//
//   - firstSlow has the first call of each slow partition of its topic, and one such call for each other topic.
//   - failedBatches has the batches in which its records have failed with another partition's, and their retries.
func (l *delayLog) exceptions(healthy *tenant) (firstSlow, failedBatches []period) {
	knownTenants, knownTopics := make(map[*tenant]bool), make(map[string]bool)
	awaitsRetry := false
	for _, c := range l.calls {
		isFirstSlow := false
		for _, t := range c.tenants {
			if t.trouble == slowTenant && !knownTenants[t] {
				isFirstSlow = isFirstSlow || t.id.Topic == healthy.id.Topic || !knownTopics[t.id.Topic]
				knownTenants[t], knownTopics[t.id.Topic] = true, true
			}
		}
		switch {
		case slices.Contains(c.tenants, healthy) && (c.isUndone || awaitsRetry):
			failedBatches, awaitsRetry = append(failedBatches, c.period), c.isUndone
		case isFirstSlow:
			firstSlow = append(firstSlow, c.period)
		}
	}
	return firstSlow, failedBatches
}

// excess returns the most by which a record was later than promised, or 0. The first slow calls take the place of the
// rule's one call, and are not added to it: otherwise a slow partition could have its first two calls in a row.
func (l *delayLog) excess(healthy *tenant, longestCall time.Duration) (most time.Duration) {
	firstSlow, failedBatches := l.exceptions(healthy)
	for _, wait := range l.waits {
		allowed := 2*time.Second + max(longestCall, wait.overlap(firstSlow)) + wait.overlap(failedBatches)
		most = max(most, wait.to-wait.from-allowed)
	}
	return most
}

func TestOnlyDocumentedDelaysAreExcused(t *testing.T) {
	const callTime = 4 * time.Second
	s := newConcurrentService()
	s.topic = "own"
	healthy, failing := s.addTenant(healthyTenant), s.addTenant(failingTenant)
	own1, own2 := s.addTenant(slowTenant), s.addTenant(slowTenant)
	s.topic = "other"
	other1, other2 := s.addTenant(slowTenant), s.addTenant(slowTenant)
	for name, c := range map[string]struct {
		calls     [][]*tenant
		arrival   time.Duration
		isExcused bool
	}{
		"first calls in its topic":        {[][]*tenant{{own1}, {own2}}, 0, true},
		"a first call in each topic":      {[][]*tenant{{own1}, {other1}}, 0, true},
		"its failed batch and the retry":  {[][]*tenant{{own1}, {own1, healthy, failing}, {own1, healthy}}, 0, true},
		"first calls in another topic":    {[][]*tenant{{other1}, {other2}}, 0, false},
		"a second call":                   {[][]*tenant{{own1}, {own1}}, 0, false},
		"first calls before it arrived":   {[][]*tenant{{own1}, {own2}, {own1}, {own2}}, 2 * callTime, false},
		"a failed batch of others":        {[][]*tenant{{own1}, {own1, failing}}, 0, false},
		"other calls before its retry":    {[][]*tenant{{healthy, failing}, {own1}, {own1}, {healthy}}, 0, false},
		"a batch filled up after a retry": {[][]*tenant{{healthy, failing}, {healthy}, {own1}, {healthy, own1}}, 2 * callTime, false},
	} {
		var l delayLog
		var now time.Duration
		for _, tenants := range c.calls {
			l.calls = append(l.calls, handlerCall{period{now, now + callTime}, tenants, slices.Contains(tenants, failing)})
			now += callTime
		}
		l.waits = []period{{c.arrival, now}}
		assert.Equal(t, c.isExcused, l.excess(healthy, callTime) == 0, name)
	}
}

// After a topic's first slow call, its untried partitions have a few records each, and another topic has more than a call
// takes. The scheduler cannot tell which are healthy. Serving the few records first would help a healthy partition of the slow
// topic, but here the other topic would wait for twelve slow calls.
func TestUntriedBurstGoesBeforeTheRestOfASlowTopic(t *testing.T) {
	s := newConcurrentService()
	s.cfg.MaxRecords, s.topic = 100, "slow"
	s.setConcurrency(1)
	s.addTenant(slowTenant).end = 1000
	for range 12 {
		p := s.addTenant(slowTenant)
		s.clock.after(time.Second, func() { p.end = 20 })
	}
	s.topic = "healthy"
	healthy := s.addTenant(healthyTenant)
	s.clock.after(time.Second, func() { healthy.end, healthy.arrived = 200, slices.Repeat([]time.Duration{time.Second}, 200) })
	s.run()
	assert.Equal(t, 200, s.delivered)
	assert.LessOrEqual(t, s.longestDelay, 2*time.Second+s.longestCall)
}
