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
//   - A partition that keeps up is always fetched. So are those with the smallest backlogs, from a separate budget, because
//     a partition needs to catch up once before it can keep up.
//   - The others are fetched in turn, as many at a time as fit within the limit. A turn lasts about as long for a quick
//     partition as for a slow one, or the slow ones would end up with all the memory.
//   - If no other fits, a failing partition gives up its arrivals, and fetches them again later. So does one that
//     waits for a hot key while most calls are idle.
type admission[R comparable] struct {
	cfg        *Config[R]
	clock      *clock
	emit       func(Action)
	arrivals   *arrivals[R]
	quota      *quota[R]
	congestion *congestion

	sourceBytes int64 // about how many fetched bytes the source holds, and has not returned yet
	// firstSourceBytes is sourceBytes as of the last fetch that found no arrivals. The source would hold that much in any
	// case, so the arrivals may too.
	firstSourceBytes      int64
	partitionsPerResponse int64 // how many partitions fit in one of the source's responses, up to maxSideBySide
	recordSize            int64 // the average size of a record in the last batch that became an arrival
	// unlistedBytes is how many bytes have arrived for partitions at their quota since a fetch last had ListsEnds.
	unlistedBytes int64

	// The source returns a response in several fetches. A stretch is the consecutive batches that one response has for one
	// partition. The largest stretch predicts how much arrives when a backlog is fetched.
	stretchOf        PartitionID // the partition of the current stretch
	stretchBytes     int64       // the size of the current stretch
	maxStretchBytes  int64       // the size of the largest stretch so far
	hasResponseEnded bool        // the last fetch has finished a response, so the next one begins a new stretch

	pausedPartitions int // how many partitions have a mode other than fetching

	// choosePartitions does nothing while its last result is valid, and the arrivals have not changed.
	isValid         bool
	arrivalsVersion uint64 // the arrivals' version at the last choice
}

// partitionAdmission is what [admission] knows about one partition.
type partitionAdmission struct {
	mode        fetchMode
	logEnd      int64     // the highest end offset that the source has reported
	turnEnded   uint64    // the seq at which its last turn ended; the backlog with the lowest is fetched first
	turnRecords int64     // how many records have been fetched in its current turn
	awaitedAt   time.Time // since when it has had no records: the last resume, batch or end of a turn
	rewinds     int       // the Serial of its last [Rewind]; batches from before that are ignored
}

// fetchMode says whether the source fetches a partition.
type fetchMode uint8

const (
	fetching       fetchMode = iota
	pausedKeeping            // the source still returns the records that it has fetched
	pausedDropping           // the source drops the records that it has fetched
)

const (
	// maxSideBySide is how many backlogs are fetched side by side however small MaxBytes is. The others wait until one of
	// those has used its megabyte, which can take minutes.
	maxSideBySide = 16
	// maxSilence ends the turn of a partition that gets no records, as when it has no leader.
	maxSilence = 2 * time.Second
)

// limit returns how many bytes the arrivals may take. It exceeds half of MaxBytes only if the source alone would hold more.
func (a *admission[R]) limit() int64 {
	responseBytes := max(1, a.partitionsPerResponse) * a.maxStretchBytes
	return max(a.cfg.MaxBytes/2, a.firstSourceBytes, responseBytes)
}

// invalidate makes the next choosePartitions decide again.
func (a *admission[R]) invalidate() { a.isValid = false }

// noteFetch updates what is known about the source's responses. Call it before the fetch's batches are placed.
func (a *admission[R]) noteFetch(e Fetched[R]) {
	a.invalidate()
	a.sourceBytes = e.HeldBytes
	a.partitionsPerResponse = int64(min(e.PartsPerResponse, maxSideBySide))
	if a.arrivals.bytes == 0 {
		a.firstSourceBytes = e.HeldBytes
	}
	if a.hasResponseEnded {
		a.stretchBytes = 0
	}
	a.hasResponseEnded = e.Turnover || !e.More
}

func (a *admission[R]) noteLogEnd(p *partition[R], offset int64) {
	p.admission.logEnd = max(p.admission.logEnd, offset)
}

// noteBatch counts a fetched batch toward its partition's turn.
func (a *admission[R]) noteBatch(p *partition[R], b Batch[R]) {
	a.noteLogEnd(p, b.End)
	p.admission.turnRecords += int64(len(b.Records))
	p.admission.awaitedAt = a.clock.now
}

// measure learns the sizes of stretches and records from a batch that is about to become an arrival.
func (a *admission[R]) measure(p *partition[R], b Batch[R]) {
	size := sizeOf(b.Records)
	if a.stretchOf != p.id || p.arrivals.bytes == 0 {
		a.stretchOf = p.id
		a.stretchBytes = 0
	}
	a.stretchBytes += size
	a.maxStretchBytes = max(a.maxStretchBytes, a.stretchBytes)
	a.recordSize = max(1, size/int64(max(1, len(b.Records))))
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
	if isUnchanged || allKeepUp {
		return
	}
	a.dropBursts()
	var backlogs []*partition[R]
	for _, p := range partitions {
		if p.quota.isReached {
			a.unlistedBytes += p.arrivals.detach(a.cfg) // they will stay a while
		}
		switch {
		case p.isRestoring: // it stays paused
		case p.quota.isReached && p.admission.mode == pausedDropping: // it stays paused, since it could not use what it has given up
		case len(p.arrivals.batches) > 0:
			a.setMode(p, pausedKeeping)
		case a.arrivals.bytes == 0 || a.keepsUp(p):
			p.admission.turnRecords = 0
			a.setMode(p, fetching)
		default:
			backlogs = append(backlogs, p)
		}
	}
	backlogs, admittedBytes := a.admitSmallest(backlogs)
	a.admitInTurn(backlogs, a.limit()-a.arrivals.bytes-a.sourceBytes-admittedBytes)
	a.isValid = true
	a.arrivalsVersion = a.arrivals.version
}

// dropBursts drops the largest arrivals while all together are far beyond the limit. That happens when bursts come for
// partitions that were fetched because they kept up.
func (a *admission[R]) dropBursts() {
	tolerated := a.limit() + max(a.cfg.MaxBytes/2, 2*a.maxStretchBytes)
	for a.arrivals.bytes > tolerated {
		a.refetch(a.arrivals.largest())
	}
}

// admitSmallest fetches whole backlogs from a budget of a quarter of MaxBytes. It returns the other backlogs, and the size
// of those that it has admitted. None gets more than half of what is left, since it may turn out to be slow.
func (a *admission[R]) admitSmallest(backlogs []*partition[R]) (others []*partition[R], admittedBytes int64) {
	slices.SortStableFunc(backlogs, func(p, q *partition[R]) int { return cmp.Compare(p.lag(), q.lag()) })
	beyondLimit := max(0, a.arrivals.bytes+a.sourceBytes-a.limit())
	budget := a.cfg.MaxBytes/4 - beyondLimit
	for len(backlogs) > 0 && a.lagBytes(backlogs[0]) <= (budget-admittedBytes)/2 {
		admittedBytes += a.lagBytes(backlogs[0])
		a.setMode(backlogs[0], fetching)
		backlogs = backlogs[1:]
	}
	return backlogs, admittedBytes
}

// admitInTurn fetches as many backlogs as fit in freeBytes, beginning with those whose last turn is longest ago. It pauses
// the others.
func (a *admission[R]) admitInTurn(backlogs []*partition[R], freeBytes int64) {
	a.endTurns(backlogs)
	slices.SortStableFunc(backlogs, func(p, q *partition[R]) int {
		return cmp.Or(
			cmp.Compare(p.admission.turnEnded, q.admission.turnEnded),
			cmp.Compare(q.admission.turnRecords, p.admission.turnRecords),
		)
	})
	yieldable := a.yieldableBytes()
	for _, p := range backlogs {
		need := min(a.lagBytes(p), a.maxStretchBytes)
		fitsOnlyIfOthersYield := freeBytes < need && need <= freeBytes+yieldable
		if fitsOnlyIfOthersYield && a.lacksWork(p) {
			freed := a.reclaim(need - freeBytes)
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
}

// endTurns sends those backlogs to the end of the line that have used up their turn, get no records, or are failing.
func (a *admission[R]) endTurns(backlogs []*partition[R]) {
	turn := a.fetchTurnTime()
	for _, p := range backlogs {
		isUsedUp := p.turns.recordTime*time.Duration(p.admission.turnRecords) > turn
		isSilent := p.admission.mode == fetching && a.clock.now.Sub(p.admission.awaitedAt) > maxSilence
		if isUsedUp || isSilent || p.failing > 0 {
			p.admission.turnEnded = a.clock.nextSeq()
			p.admission.turnRecords = 0
			p.admission.awaitedAt = a.clock.now
		}
	}
}

// fetchTurnTime returns how much of the application's time a backlog's records may need before its turn to be fetched ends.
func (a *admission[R]) fetchTurnTime() time.Duration {
	var slowest time.Duration
	for _, p := range a.arrivals.partitions {
		slowest = max(slowest, p.turns.recordTime)
	}
	stretchRecords := a.maxStretchBytes / max(1, a.recordSize)
	return max(slowest*time.Duration(stretchRecords)/2, SlowCall*time.Duration(a.cfg.Concurrency))
}

// lag returns how many of p's offsets have not entered the buffer.
func (p *partition[R]) lag() int64 { return max(0, p.admission.logEnd-max(0, p.next.Offset)) }

func (a *admission[R]) lagBytes(p *partition[R]) int64 { return p.lag() * a.recordSize }

// keepsUp reports whether all of p's lag would fit in the base quota.
func (a *admission[R]) keepsUp(p *partition[R]) bool { return a.lagBytes(p) <= a.quota.base() }

// lacksWork reports whether p's next records could run before those that it has.
func (a *admission[R]) lacksWork(p *partition[R]) bool {
	mayHaveOtherKeys := a.cfg.Ordering == ByKey && p.bytes < a.quota.base()
	hasNoFreshRecord := len(p.queues[fresh]) == 0
	return p.queued == 0 || mayHaveOtherKeys && hasNoFreshRecord
}

// mayYield reports whether p is stuck, and so gives up its arrivals to a partition that lacks work.
func (a *admission[R]) mayYield(p *partition[R]) bool {
	waitsForKeys := p.queued > 0 && (len(p.queues[fresh]) == 0 || p.lead.isHolding)
	isStuck := p.failing > 0 || waitsForKeys && a.congestion.isStarved()
	return p.quota.isReached && isStuck
}

// yieldableBytes returns the most that reclaim can free.
func (a *admission[R]) yieldableBytes() (bytes int64) {
	for _, p := range a.arrivals.partitions {
		if a.mayYield(p) {
			bytes += p.arrivals.bytes
		}
	}
	return bytes
}

// reclaim has stuck partitions give up their arrivals until that has freed enough bytes. It returns how many.
func (a *admission[R]) reclaim(bytes int64) (freed int64) {
	for _, p := range a.arrivals.partitions {
		if freed < bytes && a.mayYield(p) {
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
	a.setMode(p, pausedDropping)
	p.admission.rewinds++
	a.emit(Rewind{To: Offset{Partition: p.id, Position: to}, Serial: p.admission.rewinds})
}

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
