package scheduler

import (
	"slices"
	"time"
)

// partition holds the uncommitted records of one assignment, in the order of fetching.
type partition[R comparable] struct {
	// These hold what the scheduler's parts of the same names know about the partition.
	turns     partitionTurns
	admission partitionAdmission
	arrivals  partitionArrivals[R]
	quota     partitionQuota
	spacing   partitionSpacing

	brakes   brakes
	gaps     gaps
	lead     keyLead[R]
	deadKeys deadKeys
	callSize callSize

	id         PartitionID
	head, tail *Record[R]            // the ends of the list of buffered records
	lastOfKey  map[uint64]*Record[R] // with ByKey, the newest buffered record of each key
	parked     []*Record[R]          // the parked records, and perhaps some that have moved on
	queues     [numQueues]queue[R]   // the listed records

	records   int   // how many records are buffered
	queued    int   // how many of them are queued
	failing   int   // how many of them have a retry, including the postponed ones
	postponed int   // how many of them are postponed
	bytes     int64 // the size of the buffered records, plus output
	output    int64 // with ByKey, the size of the output that their calls hold

	next           Position // the position after everything that has entered the buffer
	committed      Position
	committedAt    time.Time
	lastInTxn      *Record[R] // the last record of the commit that is being assembled; nil at other times
	lastCommitting *Record[R] // the last record of the commit in progress

	isRestoring bool // the partition waits for [Restored]
	revoking    bool // a rebalance waits for the partition's drain

	newestSeq uint64 // the seq of the last record that has entered the buffer, even if that has left again
	drainUpTo uint64 // during a drain, only records before this seq may start
	overtaken uint64 // the seq of the furthest record that has succeeded as a probe before its turn
	removed   int    // how many records were removed since the last tidy

	detached *Record[R] // the last record that detach has covered
}

func (s *Scheduler[R]) addPartition(id PartitionID, at Position) *partition[R] {
	p := &partition[R]{id: id, next: at, committed: at, committedAt: s.clock.now}
	if s.cfg.Ordering == ByKey {
		p.lastOfKey = make(map[uint64]*Record[R])
	}
	if s.cfg.HasTable {
		s.awaitRestore(p)
	}
	s.byID[id] = p
	s.partitions = append(s.partitions, p)
	s.quota.divideAmong(len(s.partitions))
	return p
}

// enqueue appends a fetched record to its partition.
func (s *Scheduler[R]) enqueue(p *partition[R], r *Record[R]) {
	r.seq = s.clock.nextSeq()
	r.partition = p
	if s.cfg.BatchWait != 0 {
		s.batch.noteRecord(r.seq, s.clock.now)
	}
	s.follow(r, p.tail)
	if p.queued == 0 {
		s.turns.beginWait(p)
	}
	if p.tail == nil {
		p.head = r
	} else {
		p.tail.next = r
	}
	p.tail = r
	p.newestSeq = r.seq
	p.records++
	p.bytes += int64(r.Size)
	s.buffer.addInput(int64(r.Size))
	s.setState(r, queued)
	s.list(r)
}

// follow makes r the successor of the last record that it must not overtake. previous is the record
// before it in the partition.
func (s *Scheduler[R]) follow(r, previous *Record[R]) {
	switch s.cfg.Ordering {
	case Unordered:
		return
	case ByKey:
		key, ok := s.cfg.Key(r.Value)
		if !ok {
			return
		}
		previous = r.partition.lastOfKey[key]
		r.partition.lastOfKey[key] = r
		if previous != nil {
			r.joinChain(previous)
		}
	}
	if previous != nil {
		previous.successor = r
		r.waits = !previous.isProcessed()
	}
}

// remove forgets a record. It stays linked in its partition until the next tidy.
func (s *Scheduler[R]) remove(r *Record[R]) {
	p := r.partition
	s.setState(r, removed)
	s.deliveries.forget(r)
	if r.retry != nil {
		s.setRetry(r, nil)
	}
	if p.lastOfKey != nil {
		if key, ok := s.cfg.Key(r.Value); ok && p.lastOfKey[key] == r {
			delete(p.lastOfKey, key)
		}
	}
	s.reserve.forget(r)
	if r == p.detached {
		p.detached = nil
	}
	p.lead.forget(r)
	p.removed++
	p.records--
	p.bytes -= int64(r.Size)
	s.buffer.addInput(-int64(r.Size))
	r.dropReferences()
	if p.removed == 1 {
		s.untidy = append(s.untidy, p)
	}
}

// tidy unlinks the removed records of all partitions.
func (s *Scheduler[R]) tidy() {
	for _, p := range s.untidy {
		p.unlinkRemoved()
		if p.tail == nil && !s.policy.keepsEmptyPartitions() {
			s.forget(p)
		}
	}
	clear(s.untidy)
	s.untidy = s.untidy[:0]
}

// unlinkRemoved takes the removed records out of p's list. It walks only as far as the last of them.
func (p *partition[R]) unlinkRemoved() {
	var last *Record[R]
	link := &p.head
	for *link != nil {
		r := *link
		if r.state == removed {
			*link = r.next
			r.next = nil
			p.removed--
			continue
		}
		if p.removed == 0 {
			last = p.tail
			break
		}
		last = r
		link = &r.next
	}
	p.tail = last
	p.removed = 0
}

// forget removes a partition without buffered records from the scheduler and its parts.
func (s *Scheduler[R]) forget(p *partition[R]) {
	delete(s.byID, p.id)
	s.partitions = without(s.partitions, p)
	s.quota.divideAmong(len(s.partitions))
	s.quota.forget(p)
	s.arrivals.forget(p)
	s.admission.forget(p)
}

// hasPartition reports whether p has not been forgotten.
func (s *Scheduler[R]) hasPartition(p *partition[R]) bool { return s.byID[p.id] == p }

// drop forgets a partition, and undoes the calls that have its records (rule 5). A commit in
// progress continues: the source rejects its offsets unless they were sent in time.
func (s *Scheduler[R]) drop(p *partition[R]) {
	for r := p.head; r != nil; r = r.next {
		if r.call != nil && r.call.state != callCommitting {
			s.undo(r.call)
		}
	}
	for r := p.head; r != nil; r = r.next {
		s.remove(r)
	}
	s.forget(p)
}

// dropAll drops those of the partitions that the member still has.
func (s *Scheduler[R]) dropAll(partitions []*partition[R]) {
	s.tidy()
	for _, p := range partitions {
		if s.hasPartition(p) {
			s.drop(p)
		}
	}
	s.tidy()
	s.unpark()
}

// without deletes the first v from s, in place.
func without[T comparable](s []T, v T) []T {
	if i := slices.Index(s, v); i >= 0 {
		return slices.Delete(s, i, i+1)
	}
	return s
}

// withoutOld is like without, for an element that is usually near the start. It moves the elements before that one.
func withoutOld[T comparable](s []T, v T) []T {
	i := slices.Index(s, v)
	if i < 0 || i >= len(s)/2 {
		return without(s, v)
	}
	copy(s[1:], s[:i])
	clear(s[:1])
	return s[1:]
}
