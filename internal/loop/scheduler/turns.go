package scheduler

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// turns decides which partition the next call serves (rule 10).
//
// While the application keeps up, the oldest record goes first. That keeps a partition's records
// together, so a transaction writes to few brokers. Once records have to wait, the member is congested,
// and partitions go in this order:
//
//  1. Those that keep up, with the least work first. In a plain rotation, one new record would wait for
//     a call of each of twelve backlogged partitions.
//  2. Those whose speed is not known yet, beginning with those whose records trickle in.
//  3. Those whose speed is in doubt, in the order of 1 and 2. See doubtTopic.
//  4. Those with a backlog, in rotation. The fewest running calls go first, so that slow calls cannot
//     keep all of Concurrency.
//
// After a second without a call for a backlog, the partition that has waited longest gets one, so none
// starves.
type turns[R comparable] struct {
	concurrency, maxRecords int

	isOn      bool                   // the member is congested
	lines     [numQueues][]ticket[R] // the partitions that have records in each queue
	ended     int64                  // counts the turns
	rotatedAt time.Time              // when a backlog or the longest waiting partition was last served
	slow      slowCalls
}

// ticket is a partition in a line. It has a copy of all that orders it, because each call scans the line:
// looking at a thousand partitions would take ten times as long as the rest of the call.
type ticket[R comparable] struct {
	partition *partition[R]
	rank      int64 // 0 unless the member is congested
	order     int64 // of its first record in the queue
}

func (t ticket[R]) isBefore(other ticket[R]) bool {
	return t.rank < other.rank || t.rank == other.rank && t.order < other.order
}

// standing is a partition's side of turns.
type standing struct {
	inLine     [numQueues]int // its index in each line
	running    int
	turn       int64         // when it began to wait
	used       time.Duration // of its turn
	recordTime time.Duration // how long a record takes; 0 if unknown
	batches    int           // fetched since it had no queued record
	isDoubted  bool          // until its next call
	hasFailed  bool          // in its last call without other partitions
}

// turnTime is how long a partition keeps its place. With one call per turn, a partition whose calls take a
// millisecond would get no more calls than one whose calls take a second.
const turnTime = 250 * time.Millisecond

// review follows a check for congestion.
func (t *turns[R]) review(isCongested bool, partitions []*partition[R]) {
	if t.isOn = isCongested; !t.isOn {
		t.slow = slowCalls{}
	}
	for _, p := range partitions {
		p.isDoubted = p.isDoubted && t.isOn
		t.update(p)
	}
}

// beginWait precedes the first queued record of p.
func (t *turns[R]) beginWait(p *partition[R]) { p.turn, p.batches = t.ended, 0 }

func (t *turns[R]) join(id queueID, p *partition[R]) {
	p.inLine[id], t.lines[id] = len(t.lines[id]), append(t.lines[id], ticket[R]{partition: p})
}

func (t *turns[R]) leave(id queueID, p *partition[R]) {
	line, last := t.lines[id], len(t.lines[id])-1
	line[p.inLine[id]], line[last].partition.inLine[id] = line[last], p.inLine[id]
	line[last], t.lines[id] = ticket[R]{}, line[:last]
}

// update follows a change of p's standing, or of the first record in one of its queues.
func (t *turns[R]) update(p *partition[R]) {
	for id := range p.queues {
		if len(p.queues[id]) == 0 {
			continue
		}
		r, own := p.queues[id][0], &t.lines[id][p.inLine[id]]
		if own.rank, own.order = t.rankOf(p), int64(r.seq); r.queue == delayed {
			own.order = r.retry.due.UnixMicro()
		}
	}
}

// runnable returns the record of a partition's queue that may run now, or nil. It may take the partition out of the line.
type runnable[R comparable] func(*partition[R], queueID) *Record[R]

// first returns the record of a queue whose turn it is, or nil if none may run now.
func (t *turns[R]) first(id queueID, firstOf runnable[R]) (first *Record[R]) {
	if len(t.lines[id]) == 0 {
		return nil
	}
	best := t.lines[id][0]
	for _, other := range t.lines[id] {
		if other.isBefore(best) {
			best = other
		}
	}
	if first = firstOf(best.partition, id); first != nil {
		return first
	}
	for _, other := range slices.Backward(t.lines[id]) {
		if first == nil || other.isBefore(best) {
			if r := firstOf(other.partition, id); r != nil {
				first, best = r, other
			}
		}
	}
	return first
}

// The classes of a rank, in the order that turns lists.
const (
	keepsUp int64 = iota << 60
	unknown
	doubtedKeepsUp
	doubtedUnknown
	backlog
)

func (t *turns[R]) rankOf(p *partition[R]) int64 {
	if !t.isOn {
		return 0
	}
	class := func(trusted, doubted int64) int64 {
		if p.isDoubted {
			return doubted
		}
		return trusted
	}
	switch isUnknown := p.recordTime == 0 && p.running == 0 && !p.hasFailed; {
	case isUnknown:
		return class(unknown, doubtedUnknown) + int64(p.queued/max(1, p.batches))
	case p.recordTime > 0 && !t.hasBacklog(p):
		return class(keepsUp, doubtedKeepsUp) + int64(t.workOf(p))
	}
	const perCall = 1 << 44
	return backlog + min(int64(p.running), math.MaxInt16)*perCall + p.turn
}

// workOf returns how long p's queued records would take if they had the member to themselves.
func (t *turns[R]) workOf(p *partition[R]) time.Duration {
	return p.recordTime * time.Duration(p.queued) / time.Duration(t.concurrency)
}

func (p *partition[R]) exceedsQuota() bool { return p.isAtQuota || len(p.arrivals) > 0 }

func (t *turns[R]) hasBacklog(p *partition[R]) bool {
	hasManyUntried := p.recordTime == 0 && p.queued > t.maxRecords
	return p.hasFailed || p.exceedsQuota() || t.workOf(p) >= SlowCall || hasManyUntried
}

// rotate returns the fresh record that starts in place of first.
func (t *turns[R]) rotate(first *Record[R], now time.Time, firstOf runnable[R]) (_ *Record[R], isRotation bool) {
	switch {
	case !t.isOn, t.hasBacklog(first.partition):
	case now.Sub(t.rotatedAt) <= SlowCall:
		return first, false
	default:
		for _, other := range slices.Clone(t.lines[fresh]) {
			if other.partition.turn < first.partition.turn {
				first = cmp.Or(firstOf(other.partition, fresh), first)
			}
		}
	}
	t.rotatedAt = now
	return first, true
}

// charge follows a call whose result has been applied.
func (t *turns[R]) charge(c *Call[R], now time.Time, partitions []*partition[R]) {
	took, wasUndone := now.Sub(c.Began), c.state == callFinished
	if t.slow.note(now, took, c.isShort, wasUndone); t.slow.hasFailed || c.isRotation {
		t.rotatedAt = now
	}
	if c.isMixed() && wasUndone {
		if g := c.records[0].retry; g != nil && g.failures == 1 {
			t.slow.bisectUntil = now.Add(SlowCall)
		}
		return // it is not known yet whose failure this is
	}
	var last *partition[R]
	for _, r := range c.records {
		if r.partition != last {
			last = r.partition
			t.chargeTo(last, c, now, partitions)
		}
	}
}

func (c *Call[R]) isMixed() bool {
	n := len(c.records)
	return n > 1 && c.records[0].partition != c.records[n-1].partition
}

func (t *turns[R]) chargeTo(p *partition[R], c *Call[R], now time.Time, partitions []*partition[R]) {
	took, wasUndone := now.Sub(c.Began), c.state == callFinished
	hasMore := p.exceedsQuota() || len(p.queues[fresh]) > 0 && p.queues[fresh][0].seq < c.seq
	isFirstCall, hasServedBacklog := p.recordTime == 0 && !wasUndone, c.isMixed() && hasMore
	if isFirstCall || hasServedBacklog {
		t.rotatedAt = now
	}
	if t.isUnexpectedlySlow(p, len(c.records), took) && (hasMore || c.hasOnlyTopic(p.id.Topic)) {
		t.rotatedAt = now
		t.doubtTopic(p, partitions)
	}
	p.isDoubted, p.hasFailed = false, wasUndone && p.failing > 0
	// A slow call of several partitions is blamed only on those that it has not finished.
	if isBlamed := !c.isMixed() || hasMore || took < turnTime; isBlamed && !wasUndone {
		p.recordTime = average(p.recordTime, took/time.Duration(len(c.records)))
	}
	if p.used += took; !hasMore || p.used >= turnTime || p.hasFailed {
		t.end(p)
	}
	t.update(p)
}

// chargeRejection follows a commit that has failed for the output of a record of p. Its call has seemed
// to succeed, so p would count as keeping up. While nothing succeeds, the member retries only one record
// at a time, and that would always be p's.
func (t *turns[R]) chargeRejection(p *partition[R]) {
	p.hasFailed = true
	t.end(p)
	t.update(p)
}

func (t *turns[R]) end(p *partition[R]) {
	t.ended++
	p.turn, p.used = t.ended, 0
}

// average is never 0, which means unknown.
func average(old, latest time.Duration) time.Duration { return max(1, (cmp.Or(old, latest)+latest)/2) }
