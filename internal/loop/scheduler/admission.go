package scheduler

import (
	"cmp"
	"slices"
	"time"
)

// admission decides which partitions a consumer group fetches, so that a healthy partition's bytes are fetched once
// (rule 10).
//
// The source fetches from a broker again only when its last response has been taken. So a member that rations takes
// all of it, and keeps what its buffer has no room for as arrivals. They are the memory that the source would hold
// otherwise, and so do not count toward MaxBytes.
//
//   - A partition that has arrivals is not fetched.
//   - A partition that keeps up is always fetched. So are those with the smallest backlogs, from a reserve, because a
//     partition needs to catch up once before it can keep up.
//   - The others are fetched in turn, as many at a time as there is room for. A turn lasts about as long for a quick
//     partition as for a slow one, or the slow ones would end up with all the room.
//   - If there is no room, a failing partition gives up its arrivals, and fetches them again later. So does one that
//     waits for a hot key while most calls are idle.
type admission struct {
	arrivedBytes int64
	firstHeld    int64 // by the source, when the first of them arrived
	sourceBytes  int64 // that it still holds
	places       int64 // how many partitions fit in one response, up to maxPlaces
	recordSize   int64 // the average of the last fetch

	partBytes, runBytes int64 // the most that has come in a row for one partition, and the current row
	endsResponse        bool  // the last fetch, and with it the row
	runOf               PartitionID
	unlistedBytes       int64 // fetched since the source last listed the partitions' ends

	closed    int  // partitions that are not fetched
	isSettled bool // nothing has changed since admit
}

// intake is a partition's side of admission.
type intake[R comparable] struct {
	arrivals     []arrival[R]
	arrivedBytes int64
	place        uint64 // in the line of backlogs: the seq at which its last turn ended
	turnRecords  int64  // have arrived since
	end          int64  // of its log, as last seen
	gate         gate
	hasAttached  bool // some arrival is not detached
}

type arrival[R comparable] struct {
	Batch[R]

	isDetached bool
}

// gate says whether the source fetches a partition.
type gate uint8

const (
	gateOpen   gate = iota
	gateClosed      // the source still returns what it has fetched
	gateShut        // the source drops that
)

func sizeOf[R comparable](recs []Record[R]) (bytes int64) {
	for i := range recs {
		bytes += int64(recs[i].Size)
	}
	return bytes
}

// maxPlaces is how many backlogs are fetched side by side however small MaxBytes is. The others wait until one of those has
// used its megabyte, which can take minutes.
const maxPlaces = 16

// arrivalLimit is the room for arrivals. It exceeds half of MaxBytes only if the source alone would hold more.
func (s *Scheduler[R]) arrivalLimit() int64 {
	return max(s.cfg.MaxBytes/2, s.firstHeld, max(1, s.places)*s.partBytes)
}

// noteFetch precedes the batches of a fetch.
func (s *Scheduler[R]) noteFetch(e Fetched[R]) {
	s.sourceBytes, s.places, s.isSettled = e.HeldBytes, int64(min(e.PartsPerResponse, maxPlaces)), false
	if s.arrivedBytes == 0 {
		s.firstHeld = e.HeldBytes
	}
	if s.endsResponse {
		s.runBytes = 0
	}
	s.endsResponse = e.Turnover || !e.More
	for _, end := range e.Ends {
		if p := s.byID[end.Partition]; p != nil {
			p.end = max(p.end, end.Position.Offset)
		}
	}
}

// arrive takes a batch into the buffer, or keeps it for feed.
func (s *Scheduler[R]) arrive(p *partition[R], b Batch[R]) {
	p.end, p.turnRecords = max(p.end, b.End), p.turnRecords+int64(len(b.Records))
	if len(p.arrivals) == 0 && !p.fetchPaused && !s.isRationing() {
		s.takeBatch(p, b)
		return
	}
	size := sizeOf(b.Records)
	if s.runOf != p.id || p.arrivedBytes == 0 {
		s.runOf, s.runBytes = p.id, 0
	}
	s.runBytes += size
	s.partBytes, s.recordSize = max(s.partBytes, s.runBytes), max(1, size/int64(max(1, len(b.Records))))
	p.arrivals, p.hasAttached = append(p.arrivals, arrival[R]{Batch: b}), true
	s.countArrived(p, size)
}

// detachArrivals copies the arrivals of a paused partition. They will stay a while, and would keep their whole response
// in memory.
func (s *Scheduler[R]) detachArrivals(p *partition[R]) {
	if !p.hasAttached {
		return
	}
	p.hasAttached = false
	for i := range p.arrivals {
		if a := &p.arrivals[i]; !a.isDetached {
			s.detachArrival(a)
			s.unlistedBytes += sizeOf(a.Records)
		}
	}
}

func (s *Scheduler[R]) detachArrival(a *arrival[R]) {
	if a.isDetached = true; len(a.Records) == 0 {
		return
	}
	values := make([]R, len(a.Records))
	for i := range a.Records {
		values[i] = a.Records[i].Value
	}
	for i, value := range s.cfg.Detach(values) {
		a.Records[i].Value, a.Records[i].isDetached = value, s.cfg.FitsGaps == nil // see detachQueued
	}
}

func (s *Scheduler[R]) countArrived(p *partition[R], bytes int64) {
	p.arrivedBytes += bytes
	s.arrivedBytes += bytes
	s.isSettled = false
	if !p.isFed && len(p.arrivals) > 0 {
		p.isFed, s.fed = true, append(s.fed, p)
	}
}

// feed moves arrivals into the buffer, a batch of each partition in turn.
func (s *Scheduler[R]) feed() {
	for isMoving := len(s.fed) > 0; isMoving && s.fetchLimit() > 0; s.regulatePartitions() {
		isMoving = false
		s.fed = slices.DeleteFunc(s.fed, func(p *partition[R]) bool {
			if len(p.arrivals) > 0 && !p.fetchPaused && s.room() > 0 {
				isMoving = true
				s.takeArrival(p, min(s.room(), s.equalShare()))
			}
			p.isFed = len(p.arrivals) > 0
			return !p.isFed
		})
	}
}

// feedCalls follows startCalls, which may have used up the records that kept feed from taking more.
func (s *Scheduler[R]) feedCalls() {
	for before := int64(-1); len(s.fed) > 0 && s.arrivedBytes != before; {
		before = s.arrivedBytes
		if s.feed(); s.arrivedBytes != before {
			s.startCalls()
			s.admit()
		}
	}
}

// takeArrival takes p's first arrival, or as much of it as reaches a size.
func (s *Scheduler[R]) takeArrival(p *partition[R], bytes int64) {
	b, n, size := p.arrivals[0].Batch, 0, int64(0)
	for ; n < len(b.Records) && (n == 0 || size < bytes); n++ {
		size += int64(b.Records[n].Size)
	}
	if n < len(b.Records) {
		p.arrivals[0].Records, b.Records, b.Next = b.Records[n:], b.Records[:n], b.Records[n-1].after()
	} else {
		p.arrivals[0], p.arrivals = arrival[R]{}, p.arrivals[1:]
	}
	s.countArrived(p, -size)
	s.takeBatch(p, b)
}

// handBack makes records at the end of p's buffer arrivals again. next is the position after them.
func (s *Scheduler[R]) handBack(p *partition[R], first *Record[R], next Position) {
	var bytes int64
	var back []arrival[R]
	for r := first; r != nil; r = r.next {
		n := len(back) - 1
		if n < 0 || len(back[n].Records) == detachedTogether || r.Offset < back[n].Next.Offset { // a truncation shows only between batches
			back, n = append(back, arrival[R]{}), n+1
		}
		back[n].Records = append(back[n].Records, Record[R]{Value: r.Value, Offset: r.Offset, LeaderEpoch: r.LeaderEpoch, Size: r.Size, cause: r.cause})
		back[n].Next, bytes = r.after(), bytes+int64(r.Size)
	}
	back[len(back)-1].Next = next
	p.arrivals, p.hasAttached = append(back, p.arrivals...), true
	s.countArrived(p, bytes)
}

// refetch drops p's arrivals, and has the source continue after the records in the buffer. An arrival can precede that
// position if the log was truncated.
func (s *Scheduler[R]) refetch(p *partition[R]) {
	to := p.next
	for _, a := range p.arrivals {
		if len(a.Records) > 0 && (to.Offset < 0 || a.Records[0].Offset < to.Offset) {
			to = Position{a.Records[0].Offset, -1}
		}
	}
	s.dropArrivals(p)
	s.setGate(p, gateShut)
	p.rewinds++
	s.emit(Rewind{To: Offset{Partition: p.id, Position: to}, Serial: p.rewinds})
}

func (s *Scheduler[R]) dropArrivals(p *partition[R]) {
	p.arrivals = nil
	s.countArrived(p, -p.arrivedBytes)
}

// admit sets the gates.
func (s *Scheduler[R]) admit() {
	if s.isSettled || !s.cfg.isOrdered() {
		return
	}
	if s.isSettled = true; len(s.fed) == 0 && s.closed == 0 && len(s.watched) == 0 {
		return
	}
	for s.arrivedBytes > s.arrivalLimit()+max(s.cfg.MaxBytes/2, 2*s.partBytes) { // bursts have come for partitions that kept up
		s.refetch(slices.MaxFunc(s.fed, func(p, q *partition[R]) int { return cmp.Compare(p.arrivedBytes, q.arrivedBytes) }))
	}
	var backlogs []*partition[R]
	for _, p := range s.partitions {
		if p.fetchPaused {
			s.detachArrivals(p)
		}
		switch {
		case p.fetchPaused && (p.failing > 0 || p.gate == gateShut):
			s.setGate(p, gateShut)
		case len(p.arrivals) > 0:
			s.setGate(p, gateClosed)
		case s.arrivedBytes == 0 || s.keepsUp(p):
			p.turnRecords = 0
			s.setGate(p, gateOpen)
		default:
			backlogs = append(backlogs, p)
		}
	}
	backlogs, reserved := s.admitSmallest(backlogs)
	s.admitInTurn(backlogs, s.arrivalLimit()-s.arrivedBytes-s.sourceBytes-reserved)
	s.isSettled = true
}

// admitSmallest fetches whole backlogs from a reserve of a quarter of MaxBytes, and returns the others. None gets more
// than half of what is left, since it may turn out to be slow.
func (s *Scheduler[R]) admitSmallest(backlogs []*partition[R]) (others []*partition[R], reserved int64) {
	slices.SortStableFunc(backlogs, func(p, q *partition[R]) int { return cmp.Compare(p.lag(), q.lag()) })
	reserve := s.cfg.MaxBytes/4 - max(0, s.arrivedBytes+s.sourceBytes-s.arrivalLimit())
	for len(backlogs) > 0 && backlogs[0].lag()*s.recordSize <= (reserve-reserved)/2 {
		reserved += backlogs[0].lag() * s.recordSize
		s.setGate(backlogs[0], gateOpen)
		backlogs = backlogs[1:]
	}
	return backlogs, reserved
}

func (s *Scheduler[R]) admitInTurn(backlogs []*partition[R], room int64) {
	var slowest time.Duration
	for _, p := range s.fed {
		slowest = max(slowest, p.recordTime)
	}
	turn := max(slowest*time.Duration(s.partBytes/max(1, s.recordSize))/2, SlowCall*time.Duration(s.cfg.Concurrency))
	for _, p := range backlogs {
		if p.failing > 0 || p.recordTime*time.Duration(p.turnRecords) > turn {
			p.place, p.turnRecords = s.nextSeq(), 0
		}
	}
	slices.SortStableFunc(backlogs, func(p, q *partition[R]) int {
		return cmp.Or(cmp.Compare(p.place, q.place), cmp.Compare(q.turnRecords, p.turnRecords))
	})
	for _, p := range backlogs {
		need := min(p.lag()*s.recordSize, s.partBytes)
		if room < need && s.lacksWork(p) {
			room += s.makeRoom(need - room)
		}
		if room -= need; room >= 0 {
			s.setGate(p, gateOpen)
		} else {
			s.setGate(p, max(p.gate, gateClosed))
		}
	}
}

func (p *partition[R]) lag() int64 { return p.end - max(0, p.next.Offset) }

// keepsUp reports whether p's unfetched records fit into its share of the buffer.
func (s *Scheduler[R]) keepsUp(p *partition[R]) bool { return p.lag()*s.recordSize <= s.equalShare() }

// lacksWork reports whether p's next records could run before those that it has.
func (s *Scheduler[R]) lacksWork(p *partition[R]) bool {
	mayHaveOtherKeys := s.cfg.Ordering == ByKey && p.bytes < s.equalShare()
	return p.queued == 0 || mayHaveOtherKeys && len(p.queues[fresh]) == 0
}

// firstArrival returns the first record that waits outside p's buffer, or nil.
func (p *partition[R]) firstArrival() *Record[R] {
	for _, a := range p.arrivals {
		if len(a.Records) > 0 {
			return &a.Records[0]
		}
	}
	return nil
}

// makeRoom has partitions give up their arrivals, if that frees enough bytes. It returns how many.
func (s *Scheduler[R]) makeRoom(bytes int64) (freed int64) {
	var yielding []*partition[R]
	for _, p := range s.fed {
		waitsForKeys := p.queued > 0 && (len(p.queues[fresh]) == 0 || p.hasHeldCalls)
		isStuck := p.failing > 0 || waitsForKeys && s.idleChecks >= starvedChecks
		if freed < bytes && p.fetchPaused && isStuck {
			yielding, freed = append(yielding, p), freed+p.arrivedBytes
		}
	}
	if freed < bytes {
		return 0
	}
	for _, p := range yielding {
		s.refetch(p)
	}
	return freed
}

// mustListEnds reports whether so much has arrived that partitions which were not fetched may have a backlog too.
func (s *Scheduler[R]) mustListEnds() bool {
	must := s.unlistedBytes > s.cfg.MaxBytes/16
	if must {
		s.unlistedBytes = 0
	}
	return must
}

func (s *Scheduler[R]) setGate(p *partition[R], to gate) {
	switch to {
	case p.gate:
		return
	case gateOpen:
		s.closed--
		s.emit(ResumeFetch{Partition: p.id})
	default:
		if p.gate == gateOpen {
			s.closed++
		}
		s.emit(PauseFetch{Partition: p.id, KeepsFetched: to == gateClosed})
	}
	p.gate = to
}
