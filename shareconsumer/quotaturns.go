package shareconsumer

import "time"

// turns spaces the fetches of the members that share a quota. Without it, all would fetch at once, before the
// first response delays them. The members get their turns in the order in which they asked. quota.mu guards it.
type turns struct {
	notBefore time.Time // earliest time of the next turn; it never moves back
	queue     []*turn
}

// turn is one member's place among the turns. quota.mu guards it.
type turn struct {
	isQueued bool
	// grantedAt is zero unless the member has a turn. It keeps the turn until it fetches, so that a member
	// that polls only now and then is not passed over.
	grantedAt time.Time
	length    time.Duration // how long the last turn made the others wait
	// expected is how many bytes the member's next fetch is expected to return: as many as its last one.
	expected int64
}

// unknownBytes is expected of a member's first fetch, and of that after a throttled one. It is Kafka's default limit for a batch.
const unknownBytes = 1 << 20

// longestTurn is what a fetch of the full size takes; see quota.maxBytes.
const longestTurn = time.Second

// ask queues t, unless it is queued already, and grants the turns that are due.
func (ts *turns) ask(now time.Time, t *turn, rate float64) {
	if !t.isQueued {
		t.isQueued = true
		ts.queue = append(ts.queue, t)
	}
	for len(ts.queue) > 0 && !now.Before(ts.notBefore) {
		next := ts.queue[0]
		ts.queue = ts.queue[1:]
		next.isQueued = false
		next.grantedAt = now
		next.length = min(longestTurn, timeFor(next.expected, rate))
		ts.notBefore = now.Add(next.length)
	}
}

// charge delays the next turn after a response whose bytes take d. What the fetch's turn has not covered adds to the
// delay of other responses. The broker counts bytes for at most one window.
func (ts *turns) charge(now time.Time, t *turn, d time.Duration) {
	uncovered := max(0, d-t.length)
	owed := max(0, ts.notBefore.Sub(now)) + uncovered
	ts.delayUntil(now.Add(min(quotaWindow, max(d, owed))))
}

// delayUntil grants no turn before t.
func (ts *turns) delayUntil(t time.Time) {
	if t.After(ts.notBefore) {
		ts.notBefore = t
	}
}

// timeFor returns how long bytes take at a rate.
func timeFor(bytes int64, rate float64) time.Duration {
	return time.Duration(float64(bytes) / rate * float64(time.Second))
}
