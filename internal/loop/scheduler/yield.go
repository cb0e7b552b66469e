package scheduler

import "time"

// If the backlogs do not all fit in memory, [admission] makes some wait. A partition yields to one that waits by giving up its
// arrivals, which it must then fetch again. That is worth the traffic in two cases:
//
//   - The partition is stuck, and the other lacks work.
//   - The other is overdue. Suppose that a batch is a minute of work, and 40 batches fit. The 41st partition would stand
//     still for 40 minutes. A partition yields for this reason only after its calls have had a turn, so the cost is at most
//     one part for each turn. An application that gets through its arrivals within minutes never pays it.

// yieldRule reports whether a partition gives up its arrivals.
type yieldRule[R comparable] func(*partition[R]) bool

// maxStandstill is how long a backlog should wait for its next call. It leaves a minute of the documented five for fetching.
const maxStandstill = 4 * time.Minute

// noteStarved starts the wait of each backlog that has run out of records.
func (a *admission[R]) noteStarved(backlogs []*partition[R]) {
	for _, p := range backlogs {
		if p.queued > 0 {
			p.admission.starvedAt = time.Time{}
		} else if p.admission.starvedAt.IsZero() {
			p.admission.starvedAt = a.clock.now
		}
	}
}

// splitOverdue separates the backlogs that must be fetched now to get a call within maxStandstill, and keeps their order.
// It expects that each may have to wait for a turn of all the others.
func (a *admission[R]) splitOverdue(backlogs []*partition[R]) (overdue, others []*partition[R]) {
	patience := maxStandstill - a.turns.timeOfTurns(len(backlogs))
	for _, p := range backlogs {
		isStarved := !p.admission.starvedAt.IsZero()
		if isStarved && a.clock.now.Sub(p.admission.starvedAt) >= patience {
			overdue = append(overdue, p)
		} else {
			others = append(others, p)
		}
	}
	return overdue, others
}

func (a *admission[R]) yieldsToOverdue(p *partition[R]) bool {
	hasHadTurn := p.turns.turn > p.admission.callTurn
	return hasHadTurn || a.isStuck(p)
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
	p.detachAgain()
	a.endTurn(p)
	if p.failing == 0 {
		a.hasDroppedHealthy = true
	}
	a.setMode(p, pausedDropping)
	p.admission.rewinds++
	a.emit(Rewind{To: Offset{Partition: p.id, Position: to}, Serial: p.admission.rewinds})
}
