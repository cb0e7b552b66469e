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
//  4. Those with a backlog of unknown speed.
//  5. The others with a backlog, in rotation. The fewest running calls go first, so that slow calls cannot
//     keep all of Concurrency.
//
// After a second without a call for a backlog, the partition that has waited longest gets one, so none
// starves.
type turns[R comparable] struct {
	lines     [numQueues][]ticket[R] // the partitions that have records in each queue
	turn      int64                  // counts the turns that have ended
	rotatedAt time.Time              // when a backlog or the longest waiting partition was last served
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

// standing is a partition's place among the turns.
type standing struct {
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

// firstInLine returns the record of a queue whose turn it is, or nil if none may run now.
func (s *Scheduler[R]) firstInLine(id queueID) (first *Record[R]) {
	if len(s.lines[id]) == 0 {
		return nil
	}
	best := s.lines[id][0]
	for _, t := range s.lines[id] {
		if t.isBefore(best) {
			best = t
		}
	}
	if first = s.firstRunnable(best.partition, id); first != nil {
		return first
	}
	for _, t := range slices.Backward(s.lines[id]) { // a partition may leave the line
		if first == nil || t.isBefore(best) {
			if r := s.firstRunnable(t.partition, id); r != nil {
				first, best = r, t
			}
		}
	}
	return first
}

// updateTickets follows a change of p's standing, or of the first record in one of its queues.
func (s *Scheduler[R]) updateTickets(p *partition[R]) {
	for id := range p.queues {
		if len(p.queues[id]) == 0 {
			continue
		}
		r, t := p.queues[id][0], &s.lines[id][p.inLine[id]]
		if t.rank, t.order = s.rankOf(p), int64(r.seq); r.queue == delayed {
			t.order = r.retry.due.UnixMicro()
		}
	}
}

// The classes of a rank, in the order that turns lists.
const (
	keepsUp int64 = iota << 60
	unknown
	doubtedKeepsUp
	doubtedUnknown
	unknownBacklog
	doubtedBacklog
	backlog
)

func (s *Scheduler[R]) rankOf(p *partition[R]) int64 {
	if !s.isCongested {
		return 0
	}
	class := func(trusted, doubted int64) int64 {
		if p.isDoubted {
			return doubted
		}
		return trusted
	}
	isUnknown, perBatch := p.recordTime == 0 && p.running == 0 && !p.hasFailed, int64(p.queued/max(1, p.batches))
	switch {
	case isUnknown && s.hasBacklog(p):
		return class(unknownBacklog, doubtedBacklog) + perBatch
	case isUnknown:
		return class(unknown, doubtedUnknown) + perBatch
	case p.recordTime > 0 && !s.hasBacklog(p) && 4*p.running < 3*s.cfg.Concurrency:
		return class(keepsUp, doubtedKeepsUp) + int64(s.workOf(p))
	}
	const perCall = 1 << 44
	return backlog + min(int64(p.running), math.MaxInt16)*perCall + p.turn
}

// workOf returns how long p's queued records would take if they had the member to themselves.
func (s *Scheduler[R]) workOf(p *partition[R]) time.Duration {
	return p.recordTime * time.Duration(p.queued) / time.Duration(s.cfg.Concurrency)
}

// rotate returns the fresh record that starts in place of first.
func (s *Scheduler[R]) rotate(first *Record[R]) (_ *Record[R], isRotation bool) {
	switch {
	case !s.isCongested, s.hasBacklog(first.partition):
	case s.now.Sub(s.rotatedAt) <= SlowCall:
		return first, false
	default:
		for _, t := range slices.Clone(s.lines[fresh]) {
			if t.partition.turn < first.partition.turn {
				first = cmp.Or(s.firstRunnable(t.partition, fresh), first)
			}
		}
	}
	s.rotatedAt = s.now
	return first, true
}

func (s *Scheduler[R]) hasBacklog(p *partition[R]) bool {
	return p.hasFailed || p.fetchPaused || s.workOf(p) >= SlowCall || p.recordTime == 0 && p.queued > s.cfg.MaxRecords
}

// chargeTurns follows a call whose result has been applied.
func (s *Scheduler[R]) chargeTurns(c *Call[R]) {
	if s.noteCallTime(c); s.failedSlowly || c.isRotation {
		s.rotatedAt = s.now
	}
	n := len(c.records)
	isMixed := n > 1 && c.records[0].partition != c.records[n-1].partition
	if isMixed && c.state == callFinished {
		if g := c.records[0].retry; g != nil && g.failures == 1 {
			s.bisectUntil = s.now.Add(SlowCall)
		}
		return // it is not known yet whose failure this is
	}
	var last *partition[R]
	for _, r := range c.records {
		if r.partition != last {
			last = r.partition
			s.charge(last, c, isMixed)
		}
	}
}

func (s *Scheduler[R]) charge(p *partition[R], c *Call[R], isMixed bool) {
	took := s.now.Sub(c.Began)
	hasMore := p.fetchPaused || len(p.queues[fresh]) > 0 && p.queues[fresh][0].seq < c.seq
	if p.recordTime == 0 && c.state != callFinished || isMixed && hasMore {
		s.rotatedAt = s.now
	}
	if s.isUnexpectedlySlow(c, p) && (hasMore || c.hasOnlyTopic(p.id.Topic)) {
		s.doubtTopic(p)
	}
	p.isDoubted = false
	// A slow call of several partitions is blamed only on those that it has not finished.
	if p.hasFailed = c.state == callFinished && p.failing > 0; c.state != callFinished && (!isMixed || hasMore || took < turnTime) {
		p.recordTime = average(p.recordTime, took/time.Duration(len(c.records)))
	}
	if p.used += took; !hasMore || p.used >= turnTime || p.hasFailed {
		s.endTurn(p)
	}
	s.updateTickets(p)
}

// chargeRejection follows a commit that has failed for the output of a record of p. Its call has seemed
// to succeed, so p would count as keeping up. While nothing succeeds, the member retries only one record
// at a time, and that would always be p's.
func (s *Scheduler[R]) chargeRejection(p *partition[R]) {
	p.hasFailed = true
	s.endTurn(p)
	s.updateTickets(p)
}

func (s *Scheduler[R]) endTurn(p *partition[R]) {
	s.turn++
	p.turn, p.used = s.turn, 0
}

// average is never 0, which means unknown.
func average(old, latest time.Duration) time.Duration { return max(1, (cmp.Or(old, latest)+latest)/2) }
