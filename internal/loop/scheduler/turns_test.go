package scheduler_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// The partitions that keep up have work for every call, and each has less of it than a backlog.
func TestBacklogGetsCallsBesidePartitionsThatTakeAllTime(t *testing.T) {
	s := newConcurrentService()
	s.cfg.MaxRecords = 1
	s.setConcurrency(1)
	backlog := s.addBacklogs(1, slowTenant, 100_000)[0]
	for range 20 {
		s.addHealthy(200 * time.Millisecond).timeOf = func(int64) time.Duration { return 10 * time.Millisecond }
	}
	var before int
	s.clock.after(10*time.Second, func() { before = backlog.calls })
	s.clock.after(20*time.Second, func() { assert.Greater(t, backlog.calls, before) })
	s.run()
}

func TestBacklogsShareTimeRatherThanCalls(t *testing.T) {
	s := newConcurrentService()
	s.cfg.MaxRecords = 10
	s.setConcurrency(1)
	s.addBacklogs(1, slowTenant, 100_000)
	quick := s.addBacklogs(1, backloggedTenant, 100_000)[0]
	quick.timeOf = func(int64) time.Duration { return time.Millisecond }
	s.run()
	assert.Greater(t, quick.calls, 15_000, "a quarter of the minute")
}

func TestFastMemberStopsRationingAfterOneSlowCall(t *testing.T) {
	s := newConcurrentService()
	s.cfg.MaxBytes = 8000 * jobSize
	s.setConcurrency(1)
	for _, b := range s.addBacklogs(2, backloggedTenant, 150_000) {
		b.timeOf = func(offset int64) time.Duration {
			if offset == 10_000 {
				return 1200 * time.Millisecond
			}
			return 200 * time.Microsecond
		}
	}
	congested := 0
	for at := range 40 {
		s.clock.after(time.Duration(at)*time.Second, func() {
			if s.sched.IsCongested() {
				congested++
			}
		})
	}
	s.run()
	assert.Positive(t, congested)
	assert.Less(t, congested, 25, "of 40 seconds")
}

// The records of each response take 0.8 s. Whether that is fast depends on the size of the buffer.
func TestOnlyASlowMemberIsCongestedByResponsesThatLastUnderASecond(t *testing.T) {
	getsCongested := func(bufferedRecords int64) (wasCongested bool) {
		s := newConcurrentService()
		s.cfg.MaxBytes = bufferedRecords * jobSize
		s.setConcurrency(1)
		for _, b := range s.addBacklogs(2, backloggedTenant, 30_000) {
			b.timeOf = func(int64) time.Duration { return 200 * time.Microsecond }
		}
		for at := range 40 {
			s.clock.after(time.Duration(at)*250*time.Millisecond, func() { wasCongested = wasCongested || s.sched.IsCongested() })
		}
		s.run()
		return wasCongested
	}
	assert.False(t, getsCongested(8000))
	assert.True(t, getsCongested(64_000))
}

// No partition has had a call, and the healthy one soon has the most records.
func TestPartitionWhoseRecordsTrickleInGoesBeforeBursts(t *testing.T) {
	s := newConcurrentService()
	s.isEach = true
	s.setConcurrency(1)
	for _, b := range s.addBacklogs(12, slowTenant, 20) {
		b.timeOf = func(int64) time.Duration { return time.Second }
	}
	s.addHealthy(5 * time.Millisecond).timeOf = func(int64) time.Duration { return 100 * time.Microsecond }
	s.run()
	assert.LessOrEqual(t, s.longestDelay, 2*time.Second+s.longestCall)
}

func TestBacklogsShareTheConcurrentCalls(t *testing.T) {
	s := newConcurrentService()
	s.addBacklogs(1, slowTenant, 100_000)
	quick := s.addBacklogs(1, backloggedTenant, 100_000)[0]
	s.run()
	assert.Greater(t, quick.calls, 60*32*5*8/10, "most of what half of the calls can do")
}

// Each backlog has less work in the buffer than one record of the live partition.
func TestBacklogOutsideTheBufferDoesNotKeepUp(t *testing.T) {
	s := newCrowdedService(1)
	s.isEach = true
	for _, b := range s.addBacklogs(40, backloggedTenant, 100_000) {
		b.timeOf = func(int64) time.Duration { return time.Millisecond }
	}
	s.addHealthy(time.Second).timeOf = func(int64) time.Duration { return 200 * time.Millisecond }
	s.run()
	assert.LessOrEqual(t, s.longestDelay, 2*time.Second+s.longestCall)
}

// The quick partition's first record shares a slow call. At that call's rate, its burst would be a backlog.
func TestSlowCallOfOthersMakesNoBacklogOfAQuickPartition(t *testing.T) {
	s := newConcurrentService()
	s.setConcurrency(1)
	quick := s.addBacklogs(1, backloggedTenant, 1)[0]
	quick.timeOf = func(int64) time.Duration { return time.Microsecond }
	s.topic = "slow"
	s.addBacklogs(12, backloggedTenant, 2000)
	s.clock.after(40*time.Second, func() { quick.end = 401 })
	s.clock.after(45*time.Second, func() { assert.Equal(t, 401, quick.calls) })
	s.run()
}

func TestOnlyAFastMemberAllowsLargeResponses(t *testing.T) {
	for recordTime, allows := range map[time.Duration]bool{100 * time.Microsecond: true, time.Millisecond: false} {
		s := newCrowdedService(1)
		s.addBacklogs(1, backloggedTenant, 50_000)[0].timeOf = func(int64) time.Duration { return recordTime }
		s.clock.after(3*time.Second, func() { assert.Equal(t, allows, s.fetch.AllowsLargeResponses, recordTime) })
		s.run()
	}
}
