package scheduler_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// newLongService runs backlogs for 20 minutes. Three of their parts fit outside the buffer.
func newLongService(partitions, concurrency int, recordTime time.Duration) *service {
	s := newServiceFor(20 * time.Minute)
	s.cfg.MaxBytes = 2000 * jobSize
	s.cfg.MaxRecords = 100
	s.responseRecords = 500
	s.isEach = true
	s.setConcurrency(concurrency)
	for _, b := range s.addBacklogs(partitions, backloggedTenant, 1e6) {
		b.timeOf = func(int64) time.Duration { return recordTime }
	}
	return s
}

func (s *service) longestStandstill() (longest time.Duration) {
	for _, t := range s.tenants {
		longest = max(longest, t.standstill, s.clock.now-t.calledAt)
	}
	return longest
}

// fetchedAgain returns how many more records were fetched than were called or can be in memory.
func (s *service) fetchedAgain() int64 {
	return max(0, s.fetched-int64(callsOf(s.tenants))-2*s.cfg.MaxBytes/jobSize)
}

func TestNoBacklogStandsStillForFiveMinutes(t *testing.T) {
	for _, c := range []struct {
		partitions, concurrency int
		recordTime              time.Duration
	}{{20, 1, 200 * time.Millisecond}, {100, 1, 200 * time.Millisecond}, {25, 1, 10 * time.Second}, {50, 16, 2 * time.Second}} {
		s := newLongService(c.partitions, c.concurrency, c.recordTime)
		s.run()
		assert.LessOrEqual(t, s.longestStandstill(), 5*time.Minute, "%+v", c)
	}
}

func TestSlowCallsGoRoundAllBacklogs(t *testing.T) {
	s := newLongService(40, 1, 10*time.Second)
	s.run()
	assert.LessOrEqual(t, s.longestStandstill(), 41*10*time.Second)
}

// A part of each backlog takes 200 s in all.
func TestBacklogsThatWaitLessAreFetchedOnce(t *testing.T) {
	s := newLongService(20, 1, 20*time.Millisecond)
	s.run()
	assert.Zero(t, s.fetchedAgain())
	assert.LessOrEqual(t, s.longestStandstill(), 5*time.Minute)
}

func TestSmallPartsLetAllBacklogsRunWithoutFetchingAgain(t *testing.T) {
	s := newLongService(20, 1, 100*time.Millisecond)
	s.batchRecords = 10
	s.run()
	assert.Zero(t, s.fetchedAgain())
	assert.LessOrEqual(t, s.longestStandstill(), 5*time.Minute)
}

// Each turn of the quick partition takes several fetches, and ends in a call that is filled up from a slow one.
func TestQuickBacklogIsChargedOnlyItsOwnTime(t *testing.T) {
	s := newServiceFor(5 * time.Minute)
	s.isEach = true
	s.setConcurrency(1)
	s.addBacklogs(24, slowTenant, 100_000)
	s.topic = "quick"
	quick := s.addBacklogs(1, backloggedTenant, 1e6)[0]
	quick.timeOf = func(int64) time.Duration { return 100 * time.Microsecond }
	s.run()
	const equalShare = 120_000
	assert.Greater(t, quick.calls, equalShare/2, "it loses some time while it waits for fetches")
	assert.LessOrEqual(t, quick.calls, equalShare)
}

// The last owner may have let them wait for minutes already.
func TestNewBacklogsInALongLineGetTheirFirstCallsSoon(t *testing.T) {
	s := newLongService(20, 1, 200*time.Millisecond)
	s.clock.after(time.Minute, func() {
		for _, b := range s.tenants {
			assert.Positive(t, b.calls)
		}
	})
	s.run()
}

func TestQuickBacklogDoesNotWaitInALongLine(t *testing.T) {
	s := newLongService(20, 1, 200*time.Millisecond)
	quick := s.addBacklogs(1, backloggedTenant, 20_000)[0]
	quick.timeOf = func(int64) time.Duration { return 100 * time.Microsecond }
	s.run()
	assert.Less(t, quick.standstill, time.Minute)
}

// Each burst is several times the partition's share of the buffer, and 20 ms of work.
func TestQuickBurstsDoNotWaitForTheTurnsOfBacklogs(t *testing.T) {
	s := newLongService(20, 1, 200*time.Millisecond)
	quick := s.addTenant(backloggedTenant)
	quick.timeOf = func(int64) time.Duration { return 100 * time.Microsecond }
	for at := 2 * time.Minute; at < 4*time.Minute; at += 10 * time.Second {
		s.clock.after(at, func() {
			assert.EqualValues(t, quick.end, quick.calls, "at %v", at)
			quick.end += 200
		})
	}
	s.run()
}

// They would all become overdue together, and the last would then wait for the turns of all the others.
func TestBacklogsThatBeginTogetherStandStillNoLonger(t *testing.T) {
	s := newLongService(120, 1, 50*time.Millisecond)
	for _, b := range s.tenants {
		b.end = 1
		s.clock.after(10*time.Second, func() { b.end = 1e6 })
	}
	s.run()
	assert.LessOrEqual(t, s.longestStandstill(), 5*time.Minute)
}

func TestOneSlowCallCausesNoLastingRefetches(t *testing.T) {
	s := newLongService(20, 1, 4*time.Millisecond)
	s.tenants[0].timeOf = func(offset int64) time.Duration {
		if offset == 1000 {
			return 30 * time.Second
		}
		return 4 * time.Millisecond
	}
	s.run()
	assert.Less(t, s.fetchedAgain(), s.fetched/10)
}
