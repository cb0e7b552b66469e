package scheduler

import "time"

// If the backlogs do not all fit in memory, [admission] makes some wait. A partition yields to one that waits by giving up its
// arrivals, which it must then fetch again. That is worth the traffic in two cases:
//
//   - The partition is stuck, and the other lacks work.
//   - The other is overdue. Suppose that a batch is a minute of work, and 40 batches fit. The 41st partition would stand
//     still for 40 minutes. A partition yields for this reason only what its current turn does not need. An application
//     that gets through a part of every backlog within minutes never pays for it.
//
// A yield costs the part that is dropped. When the partition is resumed, the source also drops the responses in flight.

// yieldRule reports whether a partition gives up its arrivals.
type yieldRule[R comparable] func(*partition[R]) bool

const (
	// maxStandstill is how long a backlog should wait for its next call. It leaves a minute of the documented five for fetching.
	maxStandstill = 4 * time.Minute
	// firstPatience is how long a partition waits for its first records in a line that outlasts maxStandstill. It may have
	// waited at its last owner too. The time lets the estimates recover from slow first calls.
	firstPatience = 20 * time.Second
	// maxReservation is for how long the other backlogs leave room for a partition that has yielded. Smaller parts slow down a
	// quick backlog, so they are worthwhile only if they prevent frequent yields.
	maxReservation = 15 * time.Second
)

// noteStarved starts the wait of each backlog that has run out of records.
func (a *admission[R]) noteStarved(backlogs []*partition[R]) {
	for _, p := range backlogs {
		if p.queued > 0 || p.isInCall() {
			p.admission.starvedAt = time.Time{}
		} else if p.admission.starvedAt.IsZero() {
			p.admission.starvedAt = a.clock.now
		}
	}
}

// splitOverdue separates the backlogs that must be fetched now, and keeps their order.
func (a *admission[R]) splitOverdue(backlogs []*partition[R]) (overdue, others []*partition[R]) {
	isLineLong := a.timeOfLine(backlogs) > maxStandstill
	for _, p := range backlogs {
		isStarved := !p.admission.starvedAt.IsZero()
		if isStarved && a.clock.now.Sub(p.admission.starvedAt) >= a.patienceOf(p, isLineLong) {
			overdue = append(overdue, p)
		} else {
			others = append(others, p)
		}
	}
	return overdue, others
}

// patienceOf returns how long p may be without records. Once fetched, it may still have to wait for a turn of each backlog.
// In a long line some partition will have to yield anyway, so two kinds need not wait that long. A newly assigned partition
// waits only firstPatience, and one whose records are quick does not wait.
func (a *admission[R]) patienceOf(p *partition[R], isLineLong bool) time.Duration {
	patience := maxStandstill - a.turns.timeOfTurns(a.backlogs)
	isNew := p.turns.recordTime == 0
	finishesPartInOneTurn := a.timeOf(p, a.nextPartBytes(p)) <= a.turns.timeOfTurns(1)
	switch {
	case isLineLong && isNew:
		return min(patience, firstPatience)
	case isLineLong && finishesPartInOneTurn:
		return 0
	}
	return patience
}

// timeOfLine returns about how long the arrivals and the next part of each backlog will take.
func (a *admission[R]) timeOfLine(backlogs []*partition[R]) (total time.Duration) {
	for _, p := range a.arrivals.partitions {
		total += a.timeOf(p, p.arrivals.bytes)
	}
	for _, p := range backlogs {
		total += a.timeOf(p, a.nextPartBytes(p))
	}
	return total
}

// timeOf returns about how long the member needs for some bytes of p's records.
func (a *admission[R]) timeOf(p *partition[R], bytes int64) time.Duration {
	return a.turns.guessTime(p, bytes/a.recordSizeOf(p))
}

// yieldsToOverdue reports whether p can do without its arrivals until its next turn has ended.
func (a *admission[R]) yieldsToOverdue(p *partition[R]) bool {
	hasHadTurn := p.turns.turn > p.admission.callTurn
	hasEnoughForTurn := a.turns.guessTime(p, int64(p.queued)) >= a.turns.timeOfTurns(1)
	return hasHadTurn || hasEnoughForTurn || a.isStuck(p)
}

// lacksWork reports whether p's next records could run before those that it has.
func (a *admission[R]) lacksWork(p *partition[R]) bool {
	mayHaveOtherKeys := a.cfg.Ordering == ByKey && p.bytes < a.quota.base()
	hasNoFreshRecord := len(p.queues[fresh]) == 0
	return p.queued == 0 || mayHaveOtherKeys && hasNoFreshRecord
}

// isStuck reports whether p is at its quota, and either fails or waits for a hot key while most calls are idle.
func (a *admission[R]) isStuck(p *partition[R]) bool {
	waitsForKeys := p.queued > 0 && (len(p.queues[fresh]) == 0 || p.lead.isHolding)
	isStuck := p.failing > 0 || waitsForKeys && a.congestion.isStarved()
	return p.quota.isReached && isStuck
}

// needsRoomSoon reports whether p will use up its buffered records within maxReservation, even if they all have one key.
func (a *admission[R]) needsRoomSoon(p *partition[R]) bool {
	recordTime := a.turns.guessRecordTime(p)
	isPredictable := p.failing == 0 && recordTime > 0
	return isPredictable && recordTime*time.Duration(p.queued) < maxReservation
}

// yieldableBytes returns the most that reclaim can free.
func (a *admission[R]) yieldableBytes(yields yieldRule[R]) (bytes int64) {
	for _, p := range a.arrivals.partitions {
		if yields(p) {
			bytes += p.arrivals.bytes
		}
	}
	return bytes
}

// reclaim has partitions give up their arrivals until that has freed enough bytes. It returns how many.
func (a *admission[R]) reclaim(bytes int64, yields yieldRule[R]) (freed int64) {
	for _, p := range a.arrivals.partitions {
		if freed < bytes && p.arrivals.bytes > 0 && yields(p) {
			freed += p.arrivals.bytes
			a.refetch(p)
		}
	}
	return freed
}

// refetch drops p's arrivals, and has the source return them again once p is resumed.
func (a *admission[R]) refetch(p *partition[R]) {
	to := a.arrivals.drop(p)
	a.endTurn(p)
	if p.failing == 0 {
		a.hasDroppedHealthy = true
	}
	a.setMode(p, pausedDropping)
	p.admission.rewinds++
	a.emit(Rewind{To: Offset{Partition: p.id, Position: to}, Serial: p.admission.rewinds})
}
