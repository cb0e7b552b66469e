package calltest_test

import (
	"maps"
	"slices"
	"sync"
	"testing"
)

// coveringSeeds is how many seeds reach every situation. In fewer, scheduling decides whether the rarest ones occur.
const coveringSeeds = 150

// The calls that a test can require.
const (
	callRewind      = "Batch.Rewind"
	callConsumerErr = "Consumer.Err"
	callPoolPrepare = "Pool.Prepare"
	callPoolErr     = "Pool.Err"
	callRedo        = "producer.Redo"
)

// coverage counts situations over all seeds. Without it, a change could make a check pass because nothing reaches it.
type coverage struct {
	mu       sync.Mutex
	counts   map[string]int
	required []string
}

func newCoverage() *coverage { return &coverage{counts: make(map[string]int)} }

// note requires that the situation happens in some seed, and returns whether it has happened now.
func (c *coverage) note(situation string, happened bool) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	count := c.counts[situation]
	if happened {
		count++
	}
	c.counts[situation] = count
	return happened
}

// require names the calls that a test must draw. Otherwise a call that is removed together with its note is not missed.
func (c *coverage) require(calls ...string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.required = calls
}

// checkCalls needs fewer seeds than check, because the required calls are frequent.
func (c *coverage) checkCalls(t *testing.T) {
	t.Helper()
	for _, call := range c.required {
		if c.counts[call] == 0 {
			t.Errorf("no seed drew this call: %s", call)
		}
	}
}

func (c *coverage) check(t *testing.T) {
	t.Helper()
	for _, situation := range slices.Sorted(maps.Keys(c.counts)) {
		if c.counts[situation] == 0 {
			t.Errorf("no seed had this situation: %s", situation)
		}
		if testing.Verbose() {
			t.Logf("%7d %s", c.counts[situation], situation)
		}
	}
}
