package shareconsumer

import (
	"context"
	"math"
	"slices"
)

// drain stops fetching, waits for in-flight fetches and the claim log, and returns the
// buffered records. Close would release them, and if this was their last delivery, the group
// would archive them even though no Poll had returned them.
func (c *Consumer) drain(ctx context.Context) []*Record {
	c.mu.Lock()
	c.drained = true
	for _, n := range c.nodes {
		n.cancelLongPoll()
	}
	for waiting := true; waiting && (c.isRequesting() || c.hasInDoubt()) && !c.isClosing(); {
		waiting = c.wait(ctx) == nil
	}
	recs := c.takeBuffered(math.MaxInt).Records
	c.unlockAndNotify()
	c.hooks.polled(recs)
	return slices.Clip(recs)
}

// isRequesting reports whether a fetch or an acknowledgement is in flight. c.mu is held.
func (c *Consumer) isRequesting() bool {
	for _, n := range c.nodes {
		if n.flight != nil {
			return true
		}
	}
	return false
}
