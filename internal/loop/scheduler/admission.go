package scheduler

import (
	"cmp"
	"slices"
	"time"
)

// admission decides which partitions a consumer group fetches, so that [arrivals] stay limited and a healthy partition's
// bytes are fetched once (rule 10).
//
//   - A partition that has arrivals is not fetched.
//   - A partition that keeps up is always fetched. So are those with the smallest backlogs, from a reserve, because a
//     partition needs to catch up once before it can keep up.
//   - The others are fetched in turn, as many at a time as there is room for. A turn lasts about as long for a quick
//     partition as for a slow one, or the slow ones would end up with all the room.
//   - If there is no room, a failing partition gives up its arrivals, and fetches them again later. So does one that
//     waits for a hot key while most calls are idle.
type admission[R comparable] struct {
	s *Scheduler[R]

	firstHeld     int64 // by the source, when the first of the arrivals came
	sourceBytes   int64 // that it still holds
	places        int64 // how many partitions fit in one response, up to maxPlaces
	recordSize    int64 // the average of the last fetch
	unlistedBytes int64 // fetched since the source last listed the partitions' ends

	partBytes, runBytes int64 // the most that has come in a row for one partition, and the current row
	endsResponse        bool  // the last fetch, and with it the row
	runOf               PartitionID

	closed    int    // partitions that are not fetched
	isSettled bool   // nothing but the arrivals may have changed since setGates
	settledAt uint64 // arrivals.changes
}

// intake is a partition's side of admission.
type intake struct {
	gate        gate
	end         int64     // of its log, as last seen
	place       uint64    // in the line of backlogs: the seq at which its last turn ended
	turnRecords int64     // have arrived since
	awaitedAt   time.Time // when its gate was opened, or records last came
	rewinds     int
}

// gate says whether the source fetches a partition.
type gate uint8

const (
	gateOpen   gate = iota
	gateClosed      // the source still returns what it has fetched
	gateShut        // the source drops that
)

const (
	// maxPlaces is how many backlogs are fetched side by side however small MaxBytes is. The others wait until one of those
	// has used its megabyte, which can take minutes.
	maxPlaces = 16
	// maxSilence ends the turn of a partition that gets no records, as when it has no leader.
	maxSilence = 2 * time.Second
)

// limit is the room for arrivals. It exceeds half of MaxBytes only if the source alone would hold more.
func (a *admission[R]) limit() int64 {
	return max(a.s.cfg.MaxBytes/2, a.firstHeld, max(1, a.places)*a.partBytes)
}

// noteFetch precedes the batches of a fetch.
func (a *admission[R]) noteFetch(e Fetched[R]) {
	a.sourceBytes, a.places, a.isSettled = e.HeldBytes, int64(min(e.PartsPerResponse, maxPlaces)), false
	if a.s.arrivals.bytes == 0 {
		a.firstHeld = e.HeldBytes
	}
	if a.endsResponse {
		a.runBytes = 0
	}
	a.endsResponse = e.Turnover || !e.More
}

func (a *admission[R]) noteBatch(p *partition[R], b Batch[R]) {
	p.end, p.turnRecords, p.awaitedAt = max(p.end, b.End), p.turnRecords+int64(len(b.Records)), a.s.now
}

// measure learns from a batch that becomes an arrival how much a response has for one partition.
func (a *admission[R]) measure(p *partition[R], b Batch[R]) {
	size := sizeOf(b.Records)
	if a.runOf != p.id || p.arrivedBytes == 0 {
		a.runOf, a.runBytes = p.id, 0
	}
	a.runBytes += size
	a.partBytes, a.recordSize = max(a.partBytes, a.runBytes), max(1, size/int64(max(1, len(b.Records))))
}

// review follows a check for congestion.
func (a *admission[R]) review() {
	s := a.s
	if a.isSettled = false; s.fetching && s.now.Sub(s.fetchSince) >= congestedAfter {
		a.sourceBytes = 0 // the source has dropped what it held for shut gates
	}
}

func (a *admission[R]) setGates() {
	s, arrivals := a.s, &a.s.arrivals
	isSettled := a.isSettled && a.settledAt == arrivals.changes
	if isSettled || !arrivals.hasAny() && a.closed == 0 && len(s.quota.watched) == 0 {
		return
	}
	for arrivals.bytes > a.limit()+max(s.cfg.MaxBytes/2, 2*a.partBytes) { // bursts have come for partitions that kept up
		a.refetch(slices.MaxFunc(arrivals.partitions, func(p, q *partition[R]) int { return cmp.Compare(p.arrivedBytes, q.arrivedBytes) }))
	}
	var backlogs []*partition[R]
	for _, p := range s.partitions {
		if p.isAtQuota {
			a.unlistedBytes += s.detachArrivals(p)
		}
		switch {
		case p.isRestoring:
		case p.isAtQuota && p.gate == gateShut: // it could not use what it has given up
		case len(p.arrivals) > 0:
			a.setGate(p, gateClosed)
		case arrivals.bytes == 0 || a.lagBytes(p) <= s.quota.equalShare():
			p.turnRecords = 0
			a.setGate(p, gateOpen)
		default:
			backlogs = append(backlogs, p)
		}
	}
	backlogs, reserved := a.admitSmallest(backlogs)
	a.admitInTurn(backlogs, a.limit()-arrivals.bytes-a.sourceBytes-reserved)
	a.isSettled, a.settledAt = true, arrivals.changes
}

// admitSmallest fetches whole backlogs from a reserve of a quarter of MaxBytes, and returns the others. None gets more
// than half of what is left, since it may turn out to be slow.
func (a *admission[R]) admitSmallest(backlogs []*partition[R]) (others []*partition[R], reserved int64) {
	slices.SortStableFunc(backlogs, func(p, q *partition[R]) int { return cmp.Compare(p.lag(), q.lag()) })
	reserve := a.s.cfg.MaxBytes/4 - max(0, a.s.arrivals.bytes+a.sourceBytes-a.limit())
	for len(backlogs) > 0 && a.lagBytes(backlogs[0]) <= (reserve-reserved)/2 {
		reserved += a.lagBytes(backlogs[0])
		a.setGate(backlogs[0], gateOpen)
		backlogs = backlogs[1:]
	}
	return backlogs, reserved
}

func (a *admission[R]) admitInTurn(backlogs []*partition[R], room int64) {
	s, turn := a.s, a.turnTime()
	for _, p := range backlogs {
		isUsedUp := p.recordTime*time.Duration(p.turnRecords) > turn
		isSilent := p.gate == gateOpen && s.now.Sub(p.awaitedAt) > maxSilence
		if isUsedUp || isSilent || p.failing > 0 {
			p.place, p.turnRecords, p.awaitedAt = s.nextSeq(), 0, s.now
		}
	}
	slices.SortStableFunc(backlogs, func(p, q *partition[R]) int {
		return cmp.Or(cmp.Compare(p.place, q.place), cmp.Compare(q.turnRecords, p.turnRecords))
	})
	yieldable := a.yieldableBytes()
	for _, p := range backlogs {
		need := min(a.lagBytes(p), a.partBytes)
		if room < need && need <= room+yieldable && a.lacksWork(p) {
			freed := a.makeRoom(need - room)
			room, yieldable = room+freed, yieldable-freed
		}
		if room -= need; room >= 0 {
			a.setGate(p, gateOpen)
		} else {
			a.setGate(p, max(p.gate, gateClosed))
		}
	}
}

// turnTime is how much of the application's time a partition may use before it goes to the end of the line.
func (a *admission[R]) turnTime() time.Duration {
	var slowest time.Duration
	for _, p := range a.s.arrivals.partitions {
		slowest = max(slowest, p.recordTime)
	}
	return max(slowest*time.Duration(a.partBytes/max(1, a.recordSize))/2, SlowCall*time.Duration(a.s.cfg.Concurrency))
}

// lag returns how many of p's offsets have not entered the buffer.
func (p *partition[R]) lag() int64 { return max(0, p.end-max(0, p.next.Offset)) }

func (a *admission[R]) lagBytes(p *partition[R]) int64 { return p.lag() * a.recordSize }

// lacksWork reports whether p's next records could run before those that it has.
func (a *admission[R]) lacksWork(p *partition[R]) bool {
	mayHaveOtherKeys := a.s.cfg.Ordering == ByKey && p.bytes < a.s.quota.equalShare()
	return p.queued == 0 || mayHaveOtherKeys && len(p.queues[fresh]) == 0
}

// mayYield reports whether p is stuck, and so gives up its arrivals to a partition that lacks work.
func (a *admission[R]) mayYield(p *partition[R]) bool {
	waitsForKeys := p.queued > 0 && (len(p.queues[fresh]) == 0 || p.lead.isHolding)
	isStuck := p.failing > 0 || waitsForKeys && a.s.idleChecks >= starvedChecks
	return p.isAtQuota && isStuck
}

// yieldableBytes is the most that makeRoom can free.
func (a *admission[R]) yieldableBytes() (bytes int64) {
	for _, p := range a.s.arrivals.partitions {
		if a.mayYield(p) {
			bytes += p.arrivedBytes
		}
	}
	return bytes
}

// makeRoom has partitions give up their arrivals until that has freed enough bytes. It returns how many.
func (a *admission[R]) makeRoom(bytes int64) (freed int64) {
	for _, p := range a.s.arrivals.partitions {
		if freed < bytes && a.mayYield(p) {
			freed += p.arrivedBytes
			a.refetch(p)
		}
	}
	return freed
}

// refetch drops p's arrivals, and has the source return them again once the gate is open.
func (a *admission[R]) refetch(p *partition[R]) {
	to := a.s.arrivals.drop(p)
	p.detachAgain()
	a.setGate(p, gateShut)
	p.rewinds++
	a.s.emit(Rewind{To: Offset{Partition: p.id, Position: to}, Serial: p.rewinds})
}

// mustListEnds reports whether so much has arrived that partitions which were not fetched may have a backlog too.
func (a *admission[R]) mustListEnds() bool {
	must := a.unlistedBytes > a.s.cfg.MaxBytes/16
	if must {
		a.unlistedBytes = 0
	}
	return must
}

func (a *admission[R]) setGate(p *partition[R], to gate) {
	switch to {
	case p.gate:
		return
	case gateOpen:
		a.closed, p.awaitedAt = a.closed-1, a.s.now
		a.s.emit(ResumeFetch{Partition: p.id})
	default:
		if p.gate == gateOpen {
			a.closed++
		}
		a.s.emit(PauseFetch{Partition: p.id, KeepsFetched: to == gateClosed})
	}
	p.gate = to
}

func (a *admission[R]) forget(p *partition[R]) {
	if p.gate != gateOpen {
		a.closed--
	}
}
