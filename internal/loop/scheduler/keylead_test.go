package scheduler_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestKeysThatAlternateRunConcurrently(t *testing.T) {
	s := newConcurrentService()
	uploads := s.addTenant(backloggedTenant)
	uploads.end, uploads.keyOf = 100_000, func(offset int64) int64 { return offset/120*4 + offset%4 }
	s.run()
	assert.Greater(t, uploads.calls, 60*64*5*9/10)
}

func TestRareKeyWithSlowCallsHoldsUpNoOther(t *testing.T) {
	s := newConcurrentService()
	mixed := s.addTenant(backloggedTenant)
	mixed.end, mixed.keyOf = 100_000, func(offset int64) int64 { return offset % 100 }
	mixed.timeOf = func(offset int64) time.Duration {
		if offset%307 == 306 {
			return 6 * time.Second
		}
		return 200 * time.Millisecond
	}
	s.run()
	assert.Greater(t, mixed.calls, 60*64*1000/219*9/10)
}

// Each of the two keys is slow in turn, so that neither is behind for good.
func TestBottlenecksDoNotWaitForEachOther(t *testing.T) {
	s := newConcurrentService()
	skewed := s.addTenant(backloggedTenant)
	skewed.end = 100_000
	skewed.keyOf = func(offset int64) int64 {
		if offset%10 < 2 {
			return offset % 10
		}
		return offset
	}
	var calls [2]int
	skewed.timeOf = func(offset int64) time.Duration {
		key := offset % 10
		if key >= 2 {
			return 200 * time.Millisecond
		}
		if calls[key]++; offset/300%2 == key {
			return 380 * time.Millisecond
		}
		return 20 * time.Millisecond
	}
	s.run()
	assert.Greater(t, calls[0]+calls[1], 2*60*5*9/10)
}

// Each upload takes 20 s, and is followed by 3 s of records with keys of their own.
func TestKeyThatHasEndedHoldsUpNoOther(t *testing.T) {
	s := newConcurrentService()
	mixed := s.addTenant(backloggedTenant)
	mixed.end, mixed.keyOf = 100_000, func(offset int64) int64 {
		if offset%1100 < 100 {
			return offset / 1100 * 1100
		}
		return offset
	}
	s.run()
	assert.Greater(t, mixed.calls, 60*64*5*8/10)
}

// The key's calls take as long as the others need for 64 records, and it occurs every 80.
func TestKeyThatCatchesUpHoldsUpNoOther(t *testing.T) {
	s := newConcurrentService()
	mixed := s.addTenant(backloggedTenant)
	mixed.end, mixed.keyOf = 100_000, func(offset int64) int64 {
		if offset%800 < 100 && offset%10 == 0 {
			return 0
		}
		return offset
	}
	mixed.timeOf = func(int64) time.Duration { return time.Second }
	s.run()
	assert.Greater(t, mixed.calls, 60*64*9/10)
}

func TestFailingKeyHoldsUpNoOther(t *testing.T) {
	s := newConcurrentService()
	skewed := s.addTenant(skewedTenant)
	skewed.end, skewed.fails = 10_000, func(offset int64) bool { return offset == 0 }
	s.run()
	assert.Greater(t, skewed.calls, 9000)
}

// Nothing shows yet that the key has ended.
func TestKeyThatOccursTwiceDelaysNoNewRecord(t *testing.T) {
	s := newConcurrentService()
	live := s.addTenant(slowTenant)
	live.end, live.keyOf = 1, func(offset int64) int64 { return offset - offset/2%2*(offset%2) }
	s.clock.after(5*time.Second, func() { live.end = 6 })
	s.clock.after(6*time.Second, func() { assert.Equal(t, 5, live.calls) })
	s.run()
}
