package calltest_test

import (
	"maps"
	"slices"
	"sync"
	"testing"
)

// coveringSeeds is how many seeds reach every situation. In fewer, scheduling decides whether the rarest ones occur.
const coveringSeeds = 150

// coverage counts situations over all seeds. Without it, a change could make a check pass because nothing reaches it.
type coverage struct {
	mu     sync.Mutex
	counts map[string]int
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
