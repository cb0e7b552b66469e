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
	concurrency, maxRecords int // as in the Config

	isOn  bool                   // the member is congested
	lines [numQueues][]ticket[R] // for each queue, the partitions that have records in it, in no order
	ended int64                  // how many turns have ended
	// rotatedAt begins the second for which partitions without a backlog may go ahead of the rotation: see rotate. It is
	// set when a call in rotation is chosen, as all fresh ones are without congestion, and again when that call returns.
	// These calls also set it when they return: a slow one that has failed, an unexpectedly slow one, the first that
	// measures a partition's speed, and a mixed one that has served a backlog.
	rotatedAt time.Time
	slow      slowCalls

	lastRecordTime time.Duration // the recordTime of the partition that was measured last
}

// ticket is a partition in a line. It has a copy of all that orders it, because each call scans the line:
// looking at a thousand partitions would take ten times as long as the rest of the call.
type ticket[R comparable] struct {
	partition *partition[R]
	rank      int64 // the lowest rank goes first; 0 unless the member is congested
	order     int64 // breaks ties: the seq of the queue's first record, or in the delayed queue when that is due
}

func (t ticket[R]) isBefore(other ticket[R]) bool {
	if t.rank != other.rank {
		return t.rank < other.rank
	}
	return t.order < other.order
}

// partitionTurns is what [turns] knows about one partition.
type partitionTurns struct {
	inLine     [numQueues]int // its index in each line
	running    int            // how many running calls begin with one of its records
	turn       int64          // how many turns had ended when it began to wait; the backlog with the lowest goes first
	used       time.Duration  // how much of its current turn its calls have used
	recordTime time.Duration  // how long a record takes; 0 if unknown
	batches    int            // how many batches have entered the buffer since it had no queued record
	isDoubted  bool           // recordTime is not trusted until its next call: see doubtTopic
	hasFailed  bool           // its last call has failed, not counting failed calls of several partitions
}

// callTurnTime is the usual length of a turn. With one call per turn, a partition whose calls take a millisecond would get no
// more calls than one whose calls take a second.
const callTurnTime = 250 * time.Millisecond

// longestTurn returns about how long the longest turn takes, since no turn ends during a call.
func (t *turns[R]) longestTurn() time.Duration { return max(callTurnTime, t.slow.recent) }

// timeOfTurns returns about how long it can take until each of n partitions has had a turn.
func (t *turns[R]) timeOfTurns(n int) time.Duration {
	return t.longestTurn() * time.Duration(n) / time.Duration(t.concurrency)
}

// turnLimit returns how much time a partition's calls may use before its turn ends. A quick partition gets as much as a
// slow one takes, unless the turns of all partitions would then outlast maxStandstill.
func (t *turns[R]) turnLimit(partitions int) time.Duration {
	turnsInARow := max(1, partitions/t.concurrency)
	longestAllowed := maxStandstill / time.Duration(turnsInARow)
	return min(t.longestTurn(), longestAllowed-t.slow.recent) // the turn's last call may begin just before the limit
}

// setCongested turns the ranking on or off after a check for congestion, and ranks all partitions again.
func (t *turns[R]) setCongested(isCongested bool, partitions []*partition[R]) {
	t.isOn = isCongested
	if !t.isOn {
		t.slow.reset()
	}
	for _, p := range partitions {
		if !t.isOn {
			p.turns.isDoubted = false
		}
		t.update(p)
	}
}

// beginWait puts p at the end of the rotation. A partition with lag keeps its place, since it may have been waiting for a
// fetch. Call it when p is about to get its first queued record.
func (t *turns[R]) beginWait(p *partition[R]) {
	if p.lag() == 0 {
		p.turns.turn = t.ended
	}
	p.turns.batches = 0
}

func (t *turns[R]) noteBatch(p *partition[R]) {
	p.turns.batches++
	t.update(p)
}

func (t *turns[R]) beginCall(p *partition[R]) {
	p.turns.running++
	t.update(p)
}

func (t *turns[R]) endCall(p *partition[R]) {
	p.turns.running--
	t.update(p)
}

// join adds p to a line. Its ticket is blank until the next update.
func (t *turns[R]) join(id queueID, p *partition[R]) {
	p.turns.inLine[id] = len(t.lines[id])
	t.lines[id] = append(t.lines[id], ticket[R]{partition: p})
}

// leave takes p out of a line, and moves the last ticket to its index.
func (t *turns[R]) leave(id queueID, p *partition[R]) {
	line := t.lines[id]
	i, last := p.turns.inLine[id], len(line)-1
	line[i] = line[last]
	line[i].partition.turns.inLine[id] = i
	line[last] = ticket[R]{}
	t.lines[id] = line[:last]
}

// update rewrites p's tickets. Call it whenever p's rank or the first record in one of its queues may have changed.
func (t *turns[R]) update(p *partition[R]) {
	for id := range p.queues {
		if len(p.queues[id]) == 0 {
			continue
		}
		first := p.queues[id][0]
		own := &t.lines[id][p.turns.inLine[id]]
		own.rank = t.rankOf(p)
		own.order = int64(first.seq)
		if first.queue == delayed {
			own.order = first.retry.due.UnixMicro()
		}
	}
}

// runnable returns the record of a partition's queue that may run now, or nil. It may take the partition out of the line.
type runnable[R comparable] func(*partition[R], queueID) *Record[R]

// first returns the record of a queue whose turn it is, or nil if none may run now.
func (t *turns[R]) first(id queueID, firstOf runnable[R]) *Record[R] {
	if len(t.lines[id]) == 0 {
		return nil
	}
	best := t.lines[id][0]
	for _, other := range t.lines[id] {
		if other.isBefore(best) {
			best = other
		}
	}
	first := firstOf(best.partition, id)
	if first != nil {
		return first
	}
	// The loop goes backward because firstOf may take a partition out of the line.
	for _, other := range slices.Backward(t.lines[id]) {
		if first != nil && !other.isBefore(best) {
			continue
		}
		if r := firstOf(other.partition, id); r != nil {
			first = r
			best = other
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

// rankOf returns the class of p, plus a number that orders the partitions within that class.
func (t *turns[R]) rankOf(p *partition[R]) int64 {
	if !t.isOn {
		return 0
	}
	class := func(trusted, doubted int64) int64 {
		if p.turns.isDoubted {
			return doubted
		}
		return trusted
	}
	isUnknown := p.turns.recordTime == 0 && p.turns.running == 0 && !p.turns.hasFailed
	switch {
	case isUnknown:
		recordsPerBatch := p.queued / max(1, p.turns.batches)
		return class(unknown, doubtedUnknown) + int64(recordsPerBatch)
	case p.turns.recordTime > 0 && !t.hasBacklog(p):
		return class(keepsUp, doubtedKeepsUp) + int64(t.workOf(p))
	}
	const perCall = 1 << 44
	return backlog + min(int64(p.turns.running), math.MaxInt16)*perCall + p.turns.turn
}

// workOf returns how long p's queued records would take if they had the member to themselves.
func (t *turns[R]) workOf(p *partition[R]) time.Duration {
	return p.turns.recordTime * time.Duration(p.queued) / time.Duration(t.concurrency)
}

// guessTime returns how long some records of p would take if they had the member to themselves.
func (t *turns[R]) guessTime(p *partition[R], records int64) time.Duration {
	return t.guessRecordTime(p) * time.Duration(records) / time.Duration(t.concurrency)
}

// guessRecordTime returns how long one record of p takes, or 0 if no call has been measured. It takes a partition of unknown
// speed to be like the last one.
func (t *turns[R]) guessRecordTime(p *partition[R]) time.Duration {
	return cmp.Or(p.turns.recordTime, t.lastRecordTime)
}

// exceedsQuota reports whether p is at its quota, or has records that wait outside the buffer.
func (p *partition[R]) exceedsQuota() bool { return p.quota.isReached || len(p.arrivals.batches) > 0 }

// hasBacklog reports whether p cannot be expected to finish its records soon. That is so if its last call has failed, if
// its queued records are a second of work, or if it has more than a full call of records whose speed is unknown.
//
// It is also so if p has more records than its quota lets into the buffer. The exception is a quick burst: less than
// callTurnTime of work in all, in records that are at least four times as quick as those of the slow calls. In a tight
// buffer, such a burst would otherwise advance by only one quota for each slow call of another partition.
func (t *turns[R]) hasBacklog(p *partition[R]) bool {
	hasManyUntried := p.turns.recordTime == 0 && p.queued > t.maxRecords
	isQuickBurst := t.isMuchQuicker(p) && int64(p.queued)+p.lag() < int64(callTurnTime/p.turns.recordTime)
	waitsForFetch := p.admission.mode != fetching
	hasWorkOutside := (p.exceedsQuota() || waitsForFetch) && !isQuickBurst
	return p.turns.hasFailed || hasWorkOutside || t.workOf(p) >= SlowCall || hasManyUntried
}

// rotate returns the fresh record that starts in place of first. If no backlog was served for a second, that is the record
// of the partition that has waited longest. isRotation is false if first goes ahead of the rotation because it keeps up.
func (t *turns[R]) rotate(first *Record[R], now time.Time, firstOf runnable[R]) (_ *Record[R], isRotation bool) {
	goesAhead := t.isOn && !t.hasBacklog(first.partition)
	if goesAhead {
		if now.Sub(t.rotatedAt) <= SlowCall {
			return first, false
		}
		for _, other := range slices.Clone(t.lines[fresh]) {
			if other.partition.turns.turn < first.partition.turns.turn {
				first = cmp.Or(firstOf(other.partition, fresh), first)
			}
		}
	}
	t.rotatedAt = now
	return first, true
}

// charge counts the time of a call toward the turns of its partitions. The call's result must have been applied.
// callDone never passes a canceled call, and the call cannot have been committed yet. So callFinished, here and in
// chargeTo, means that the call was undone.
func (t *turns[R]) charge(c *Call[R], now time.Time, partitions []*partition[R]) {
	wasUndone := c.state == callFinished
	took := now.Sub(c.Began)
	t.slow.note(now, timing{records: len(c.records), took: took}, c.isShort, wasUndone)
	if t.slow.hasFailed || c.isRotation {
		t.rotatedAt = now
	}
	if c.isMixed() && wasUndone {
		if g := c.records[0].retry; g != nil && g.failures == 1 {
			t.slow.beginBisection(now)
		}
		return // it is not known yet whose failure this is
	}
	mean := max(1, took/time.Duration(max(1, len(c.records))))
	expectedOf := func(r *Record[R]) time.Duration { return cmp.Or(r.partition.turns.recordTime, mean) }
	var expected time.Duration
	for _, r := range c.records {
		expected += expectedOf(r)
	}
	// Only the whole call is timed, so its time is divided in the proportion of the partitions' known speeds.
	for rest := c.records; len(rest) > 0; {
		n := countSamePartition(rest)
		fraction := float64(n) * float64(expectedOf(rest[0])) / float64(expected)
		own := timing{records: n, took: time.Duration(fraction * float64(took))}
		t.chargeTo(rest[0].partition, own, c, now, partitions)
		rest = rest[n:]
	}
}

// countSamePartition returns how many records at the start of recs have the partition of the first.
func countSamePartition[R comparable](recs []*Record[R]) (n int) {
	for n < len(recs) && recs[n].partition == recs[0].partition {
		n++
	}
	return n
}

// isMixed reports whether the call's first and last records are from different partitions.
func (c *Call[R]) isMixed() bool {
	n := len(c.records)
	return n > 1 && c.records[0].partition != c.records[n-1].partition
}

// chargeTo learns p's speed from its own part of a call, and ends p's turn if that is over.
func (t *turns[R]) chargeTo(p *partition[R], own timing, c *Call[R], now time.Time, partitions []*partition[R]) {
	took := now.Sub(c.Began)
	wasUndone := c.state == callFinished
	hasOlderFresh := len(p.queues[fresh]) > 0 && p.queues[fresh][0].seq < c.seq
	hasMore := p.exceedsQuota() || hasOlderFresh // the call has not finished p's records
	isFirstCall := p.turns.recordTime == 0 && !wasUndone
	hasServedBacklog := c.isMixed() && hasMore
	if isFirstCall || hasServedBacklog {
		t.rotatedAt = now
	}
	if t.isUnexpectedlySlow(p, len(c.records), took) && (hasMore || c.hasOnlyTopic(p.id.Topic)) {
		t.rotatedAt = now
		t.doubtTopic(p, partitions)
	}
	p.turns.isDoubted = false
	p.turns.hasFailed = wasUndone && p.failing > 0
	// A slow call of several partitions is blamed only on those that it has not finished.
	isBlamed := !c.isMixed() || hasMore || took < callTurnTime
	if isBlamed && !wasUndone {
		p.turns.recordTime = average(p.turns.recordTime, own.took/time.Duration(own.records))
		t.lastRecordTime = p.turns.recordTime
	}
	p.turns.used += own.took
	isUsedUp := p.turns.used >= t.turnLimit(len(partitions))
	hasCaughtUp := !hasMore && p.lag() == 0
	if hasCaughtUp || isUsedUp || p.turns.hasFailed {
		t.end(p)
	}
	t.update(p)
}

// chargeRejection ends p's turn because a commit has failed for the output of one of its records. That call has seemed
// to succeed, so p would count as keeping up. While nothing succeeds, the member retries only one record
// at a time, and that would always be p's.
func (t *turns[R]) chargeRejection(p *partition[R]) {
	p.turns.hasFailed = true
	t.end(p)
	t.update(p)
}

// end sends p to the end of the rotation.
func (t *turns[R]) end(p *partition[R]) {
	t.ended++
	p.turns.turn = t.ended
	p.turns.used = 0
}

// average returns the mean of an old average and the latest value. An old one of 0 means unknown, so the result is never 0.
func average(old, latest time.Duration) time.Duration { return max(1, (cmp.Or(old, latest)+latest)/2) }
