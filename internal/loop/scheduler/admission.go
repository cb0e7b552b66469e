package scheduler

import (
	"cmp"
	"slices"
	"time"
)

// admission decides which partitions a consumer group fetches, so that [arrivals] stay limited and a healthy partition's
// bytes are normally fetched once (rule 10).
//
//   - A partition that has arrivals is not fetched.
//   - A partition that keeps up is always fetched. So are those with the smallest backlogs, from a separate budget, because
//     a partition needs to catch up once before it can keep up.
//   - The others are fetched in turn, as many at a time as fit within the limit. A turn lasts about as long for a quick
//     partition as for a slow one, or the slow ones would end up with all the memory.
//   - The more backlogs there are, the smaller are the parts that the source is asked for, so that more of them fit.
//   - If no other fits, some partitions give up their arrivals, and fetch them again later: see yield.go.
type admission[R comparable] struct {
	cfg        *Config[R]
	clock      *clock
	emit       func(Action)
	buffer     *buffer
	arrivals   *arrivals[R]
	quota      *quota[R]
	congestion *congestion
	turns      *turns[R]

	sourceBytes int64 // about how many fetched bytes the source holds, and has not returned yet
	partBytes   int64 // about how much arrives when a backlog is fetched: see [Fetched.PartBytes]
	recordSize  int64 // the average size of a record in the last batch that became an arrival
	// unlistedBytes is how many bytes have arrived for partitions at their quota since a fetch last had ListsEnds.
	unlistedBytes int64

	backlogs          int  // how many partitions had arrivals or a backlog at the last choice
	yielded           int  // how many others had given up their arrivals, and would soon need room again
	hasDroppedHealthy bool // a partition without a failing record has given up arrivals since there were last no backlogs
	pausedPartitions  int  // how many partitions have a mode other than fetching

	// choosePartitions does nothing while its last result is valid, and the arrivals have not changed.
	isValid         bool
	arrivalsVersion uint64 // the arrivals' version at the last choice
}

// partitionAdmission is what [admission] knows about one partition.
type partitionAdmission struct {
	mode        fetchMode
	logEnd      int64     // the highest end offset that the source has reported
	recordSize  int64     // the average size of a record in its last arrival; 0 if it has had none
	turnEnded   uint64    // the seq at which its last turn ended; the backlog with the lowest is fetched first
	turnRecords int64     // how many records have been fetched in its current turn
	awaitedAt   time.Time // since when it has had no records: the last resume or batch
	starvedAt   time.Time // since when it has had a backlog and no record to run; zero at other times
	callTurn    int64     // what its turns.turn was when its last batch came
	rewinds     int       // the Serial of its last [Rewind]; batches from before that are ignored
}

// fetchMode says whether the source fetches a partition.
type fetchMode uint8

const (
	fetching       fetchMode = iota
	pausedKeeping            // the source still returns the records that it has fetched
	pausedDropping           // the source drops the records that it has fetched
)

// maxSilence is how long room is reserved for a partition that gets no records, as when it has no leader.
const maxSilence = 2 * time.Second

// limit returns how many bytes the backlogs may take outside the buffer, here and in the source together. With the buffer,
// that is at most one and a half times MaxBytes. Small backlogs and bursts may add a quarter. One part always fits, because
// a batch cannot be divided.
func (a *admission[R]) limit() int64 {
	threeQuarters := a.cfg.MaxBytes / 4 * 3
	bufferExcess := max(0, a.buffer.memory()-threeQuarters)
	return max(threeQuarters-bufferExcess, a.partBytes)
}

// partLimit returns the size of a part at which all backlogs would fit. Small parts cost some traffic, so the limit is
// strict only once large ones have had to be dropped, which costs more.
//
// The backlogs leave room for the partitions that have yielded, and will soon be fetched again. Otherwise each yield would
// enlarge the parts, and so cause the next yield.
func (a *admission[R]) partLimit() PartLimit {
	if a.backlogs == 0 {
		return PartLimit{}
	}
	parts := int64(a.backlogs + a.yielded)
	return PartLimit{Bytes: max(1, a.limit()/parts), IsStrict: a.hasDroppedHealthy}
}

// invalidate makes the next choosePartitions decide again.
func (a *admission[R]) invalidate() { a.isValid = false }

// noteFetch updates what is known about the source's responses. Call it before the fetch's batches are placed.
func (a *admission[R]) noteFetch(e Fetched[R]) {
	a.invalidate()
	a.sourceBytes = e.HeldBytes
	a.partBytes = e.PartBytes
}

func (a *admission[R]) noteLogEnd(p *partition[R], offset int64) {
	p.admission.logEnd = max(p.admission.logEnd, offset)
}

// noteBatch counts a fetched batch toward its partition's turn.
func (a *admission[R]) noteBatch(p *partition[R], b Batch[R]) {
	a.noteLogEnd(p, b.End)
	p.admission.turnRecords += int64(len(b.Records))
	p.admission.starvedAt = time.Time{}
	p.admission.callTurn = p.turns.turn
	p.admission.awaitedAt = a.clock.now
}

// measure learns the size of records from a batch that is about to become an arrival.
func (a *admission[R]) measure(p *partition[R], b Batch[R]) {
	if len(b.Records) > 0 {
		a.recordSize = max(1, sizeOf(b.Records)/int64(len(b.Records)))
		p.admission.recordSize = a.recordSize
	}
}

// forgetDroppedBytes corrects the estimate of what the source still holds. A fetch returns immediately if the source has
// records, so a long one means that it has dropped them. fetchAge is the age of the running fetch, or 0 if there is none.
func (a *admission[R]) forgetDroppedBytes(fetchAge time.Duration) {
	if fetchAge >= congestedAfter {
		a.sourceBytes = 0
	}
	a.invalidate()
}

// choosePartitions pauses and resumes the fetches of partitions, by the rules that [admission] lists.
func (a *admission[R]) choosePartitions(partitions []*partition[R]) {
	isUnchanged := a.isValid && a.arrivalsVersion == a.arrivals.version
	allKeepUp := !a.arrivals.hasAny() && a.pausedPartitions == 0 && len(a.quota.watched) == 0
	if allKeepUp {
		a.backlogs = 0
		a.hasDroppedHealthy = false
	}
	if isUnchanged || allKeepUp {
		return
	}
	a.dropBursts()
	fetchesAll := a.arrivals.bytes == 0 && !a.quota.isRationing() // the source's own limits are then enough
	// A pause makes a silent partition wait for room again, so a part that is slightly too large must not cause one.
	hasRoomForSilent := a.arrivals.bytes+a.sourceBytes <= a.limit()+a.cfg.MaxBytes/8
	var backlogs []*partition[R]
	a.yielded = 0
	for _, p := range partitions {
		if p.quota.isReached {
			a.unlistedBytes += p.arrivals.detach(a.cfg) // they will stay a while
		}
		switch {
		case p.isRestoring: // it stays paused
		case p.quota.isReached && p.admission.mode == pausedDropping: // it stays paused, since it could not use what it has given up
			countsAsBacklog := p.arrivals.isTracked
			if !countsAsBacklog && a.needsRoomSoon(p) {
				a.yielded++
			}
		case len(p.arrivals.batches) > 0:
			a.setMode(p, pausedKeeping)
		case fetchesAll || a.keepsUp(p):
			p.admission.turnRecords = 0
			p.admission.awaitedAt = a.clock.now // its silence counts only once it has a backlog
			a.setMode(p, fetching)
		case hasRoomForSilent && a.isSilent(p): // it stays resumed
		default:
			backlogs = append(backlogs, p)
		}
	}
	a.backlogs = len(backlogs) + len(a.arrivals.partitions)
	backlogs, admittedBytes := a.admitSmallest(backlogs)
	a.admitInTurn(backlogs, a.limit()-a.arrivals.bytes-a.sourceBytes-admittedBytes)
	a.isValid = true
	a.arrivalsVersion = a.arrivals.version
}

// dropBursts drops the largest arrivals while all together are far beyond the limit. That happens when bursts come for
// partitions that were fetched because they kept up.
func (a *admission[R]) dropBursts() {
	tolerated := a.limit() + max(a.cfg.MaxBytes/4, a.partBytes)
	for a.arrivals.bytes > tolerated {
		a.refetch(a.arrivals.largest())
	}
}

// admitSmallest fetches whole backlogs from a budget of a quarter of MaxBytes. It returns the other backlogs, and the size
// of those that it has admitted. None gets more than half of what is left, since it may turn out to be slow.
func (a *admission[R]) admitSmallest(backlogs []*partition[R]) (others []*partition[R], admittedBytes int64) {
	slices.SortStableFunc(backlogs, func(p, q *partition[R]) int { return cmp.Compare(a.lagBytes(p), a.lagBytes(q)) })
	beyondLimit := max(0, a.arrivals.bytes+a.sourceBytes-a.limit())
	budget := a.cfg.MaxBytes/4 - beyondLimit
	for len(backlogs) > 0 && a.lagBytes(backlogs[0]) <= (budget-admittedBytes)/2 {
		admittedBytes += a.lagBytes(backlogs[0])
		a.setMode(backlogs[0], fetching)
		backlogs = backlogs[1:]
	}
	return backlogs, admittedBytes
}

// admitInTurn fetches as many backlogs as fit in freeBytes, and pauses the others. Those that are overdue go first, and
// then those whose last turn is longest ago.
func (a *admission[R]) admitInTurn(backlogs []*partition[R], freeBytes int64) {
	a.endTurns(backlogs)
	slices.SortStableFunc(backlogs, func(p, q *partition[R]) int {
		return cmp.Or(
			cmp.Compare(p.admission.turnEnded, q.admission.turnEnded),
			cmp.Compare(q.admission.turnRecords, p.admission.turnRecords),
		)
	})
	a.noteStarved(backlogs)
	overdue, others := a.splitOverdue(backlogs)
	freeBytes = a.admit(overdue, freeBytes, a.yieldsToOverdue)
	a.admit(others, freeBytes, a.isStuck)
}

// admit fetches backlogs in their order until freeBytes is used up, and pauses the rest. It takes the arrivals of partitions
// that yield, if a backlog lacks work. It returns what is left of freeBytes, which is negative if a backlog had to wait.
func (a *admission[R]) admit(backlogs []*partition[R], freeBytes int64, yields yieldRule[R]) int64 {
	if len(backlogs) == 0 {
		return freeBytes
	}
	yieldable := a.yieldableBytes(yields)
	for _, p := range backlogs {
		need := a.nextPartBytes(p)
		fitsOnlyIfOthersYield := freeBytes < need && need <= freeBytes+yieldable
		if fitsOnlyIfOthersYield && a.lacksWork(p) {
			freed := a.reclaim(need-freeBytes, yields)
			freeBytes += freed
			yieldable -= freed
		}
		freeBytes -= need
		if freeBytes >= 0 {
			a.setMode(p, fetching)
		} else if p.admission.mode == fetching {
			a.setMode(p, pausedKeeping)
		}
	}
	return freeBytes
}

// endTurns sends those backlogs to the end of the line that have used up their turn, or are failing.
func (a *admission[R]) endTurns(backlogs []*partition[R]) {
	turn := a.fetchTurnTime()
	for _, p := range backlogs {
		isUsedUp := p.turns.recordTime*time.Duration(p.admission.turnRecords) > turn
		if isUsedUp || p.failing > 0 {
			a.endTurn(p)
		}
	}
}

// isSilent reports whether p has been fetched for a while without result. It then stays resumed, since its broker may only be
// slow or throttled, but others may have its room.
func (a *admission[R]) isSilent(p *partition[R]) bool {
	return p.admission.mode == fetching && a.clock.now.Sub(p.admission.awaitedAt) > maxSilence
}

func (a *admission[R]) endTurn(p *partition[R]) {
	p.admission.turnEnded = a.clock.nextSeq()
	p.admission.turnRecords = 0
}

// fetchTurnTime returns how much of the application's time a backlog's records may need before its turn to be fetched ends.
func (a *admission[R]) fetchTurnTime() time.Duration {
	var slowest time.Duration
	for _, p := range a.arrivals.partitions {
		slowest = max(slowest, p.turns.recordTime)
	}
	partRecords := a.partBytes / max(1, a.recordSize)
	return max(slowest*time.Duration(partRecords)/2, SlowCall*time.Duration(a.cfg.Concurrency))
}

// lag returns how many of p's offsets have not entered the buffer.
func (p *partition[R]) lag() int64 { return max(0, p.admission.logEnd-max(0, p.next.Offset)) }

func (a *admission[R]) recordSizeOf(p *partition[R]) int64 {
	return cmp.Or(p.admission.recordSize, a.recordSize, 1)
}

func (a *admission[R]) lagBytes(p *partition[R]) int64 { return p.lag() * a.recordSizeOf(p) }

// nextPartBytes returns about how much arrives if p is fetched.
func (a *admission[R]) nextPartBytes(p *partition[R]) int64 { return min(a.lagBytes(p), a.partBytes) }

// keepsUp reports whether all of p's lag would fit in the base quota.
func (a *admission[R]) keepsUp(p *partition[R]) bool { return a.lagBytes(p) <= a.quota.base() }

// takeNeedForEnds reports whether the next fetch must list the partitions' ends, and if so begins to count again. It must
// once so much has arrived that partitions which were not fetched may have a backlog too.
func (a *admission[R]) takeNeedForEnds() bool {
	isNeeded := a.unlistedBytes > a.cfg.MaxBytes/16
	if isNeeded {
		a.unlistedBytes = 0
	}
	return isNeeded
}

// setMode tells the source to pause or resume p, unless p has that mode already.
func (a *admission[R]) setMode(p *partition[R], to fetchMode) {
	switch to {
	case p.admission.mode:
		return
	case fetching:
		a.pausedPartitions--
		p.admission.awaitedAt = a.clock.now
		a.emit(ResumeFetch{Partition: p.id})
	default:
		if p.admission.mode == fetching {
			a.pausedPartitions++
		}
		a.emit(PauseFetch{Partition: p.id, KeepsFetched: to == pausedKeeping})
	}
	p.admission.mode = to
}

// noteAssignedPaused records that the source has paused a new partition without being told to.
func (a *admission[R]) noteAssignedPaused(p *partition[R]) {
	p.admission.mode = pausedDropping
	a.pausedPartitions++
}

func (a *admission[R]) forget(p *partition[R]) {
	if p.admission.mode != fetching {
		a.pausedPartitions--
	}
}
