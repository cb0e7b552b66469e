package scheduler_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// newCrowdedService has a broker whose response holds one partition's records, and a buffer that holds four.
func newCrowdedService(concurrency int) *service {
	s := newConcurrentService()
	s.cfg.MaxBytes, s.cfg.MaxRecords, s.responseRecords = 8000*jobSize, 100, 2000
	s.setConcurrency(concurrency)
	return s
}

func (s *service) addBacklogs(n int, kind trouble, records int64) (added []*tenant) {
	for range n {
		t := s.addTenant(kind)
		t.end, added = records, append(added, t)
	}
	return added
}

func callsOf(tenants []*tenant) (calls int) {
	for _, t := range tenants {
		calls += t.calls
	}
	return calls
}

func TestBacklogsAreFetchedOnceAndInTurn(t *testing.T) {
	for _, concurrency := range []int{1, 64} {
		s := newCrowdedService(concurrency)
		backlogs := s.addBacklogs(20, backloggedTenant, 100_000)
		for _, b := range backlogs {
			b.timeOf = func(int64) time.Duration { return time.Duration(concurrency) * time.Millisecond }
		}
		s.addHealthy(200 * time.Millisecond)
		s.run()
		waiting := (s.cfg.MaxBytes + s.mostArrived) / jobSize
		assert.LessOrEqual(t, s.fetched, int64(callsOf(s.tenants))+waiting, "concurrency %d", concurrency)
		assert.LessOrEqual(t, s.mostArrived, s.cfg.MaxBytes)
		assert.LessOrEqual(t, s.mostBytes, s.cfg.MaxBytes)
		assert.LessOrEqual(t, s.longestDelay, 2*time.Second+s.longestCall)
		assert.Greater(t, callsOf(backlogs), 54_000, "nine tenths of what is possible")
		for _, b := range backlogs {
			assert.Positive(t, b.calls)
		}
	}
}

func TestFailingAndHotPartitionsGiveUpTheirPlace(t *testing.T) {
	for _, kind := range []trouble{failingTenant, hotTenant} {
		s := newCrowdedService(64)
		s.addBacklogs(10, kind, 100_000)
		healthy := s.addTenant(backloggedTenant)
		s.clock.after(5*time.Second, func() { healthy.end = 5000 })
		s.run()
		assert.Equal(t, 5000, healthy.calls, kind)
	}
}

// The first parts are too large, so some partitions must yield. The later parts are small enough for all.
func TestHotPartitionsYieldOnlyOnce(t *testing.T) {
	s := newCrowdedService(128)
	s.batchRecords = 10
	hot := s.addBacklogs(100, hotTenant, 100_000)
	s.run()
	mostYields := 0
	for _, h := range hot {
		mostYields = max(mostYields, h.rewinds)
	}
	assert.Equal(t, 1, mostYields)
	assert.LessOrEqual(t, s.longestStandstill(), 2*time.Second)
}

func TestPartitionsThatYieldForLongLeaveTheirRoomToOthers(t *testing.T) {
	const partitions = 40
	for name, c := range map[string]struct {
		kind          trouble
		recordTime    time.Duration
		quickBacklogs int
	}{
		"failing":              {failingTenant, time.Millisecond, 1},
		"slow keys":            {hotTenant, 5 * time.Second, 1},
		"no call has returned": {hotTenant, 40 * time.Second, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s := newCrowdedService(128)
			for _, b := range s.addBacklogs(partitions, c.kind, 100_000) {
				b.timeOf = func(int64) time.Duration { return c.recordTime }
			}
			s.addBacklogs(c.quickBacklogs, backloggedTenant, 100_000)
			var partBytes int64
			s.clock.after(30*time.Second, func() { partBytes = s.fetch.Parts.Bytes })
			s.run()
			equalShare := s.cfg.MaxBytes / partitions
			assert.Greater(t, partBytes, 2*equalShare)
		})
	}
}

// Each exceeds its partition's share of the buffer, as after a restart. Together they fit in memory beside the large ones.
func TestSmallBacklogsDoNotWaitForLargeOnes(t *testing.T) {
	s := newCrowdedService(64)
	s.addBacklogs(20, slowTenant, 100_000)
	small := s.addBacklogs(30, slowTenant, 150)
	s.clock.after(5*time.Second, func() {
		assert.Empty(t, slices.DeleteFunc(small, func(t *tenant) bool { return t.position == t.end }))
	})
	s.run()
}

func TestQuickBacklogKeepsItsPlaceAmongSlowOnes(t *testing.T) {
	s := newCrowdedService(64)
	quick := s.addBacklogs(1, backloggedTenant, 30_000)[0]
	quick.timeOf = func(int64) time.Duration { return 10 * time.Microsecond }
	s.addBacklogs(20, backloggedTenant, 100_000)
	s.run()
	assert.Greater(t, quick.calls, 10_000, "five responses")
}

func TestBurstsOnManyPartitionsTakeBoundedMemory(t *testing.T) {
	s := newCrowdedService(1)
	s.addBacklogs(1, slowTenant, 100_000)
	for i := range 50 {
		later := s.addTenant(slowTenant)
		s.clock.after(5*time.Second+time.Duration(i)*time.Second, func() { later.end = 2000 })
	}
	s.isEach = true
	s.addHealthy(200 * time.Millisecond)
	s.run()
	assert.LessOrEqual(t, s.mostArrived, s.cfg.MaxBytes)
	assert.LessOrEqual(t, s.longestDelay, 2*time.Second+s.longestCall)
}

// Its equal share of the buffer is 20 records, which is all that it could commit at a time.
func TestBusyPartitionKeepsUpBesideABacklogAndManyIdleOnes(t *testing.T) {
	s := newCrowdedService(64)
	s.addBacklogs(3, backloggedTenant, 100_000)
	s.addBacklogs(96, backloggedTenant, 0)
	s.addHealthy(time.Millisecond)
	s.run()
	assert.LessOrEqual(t, s.longestDelay, 2*time.Second+s.longestCall)
}
