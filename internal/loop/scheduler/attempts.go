package scheduler

import "time"

// attempts counts the failures that are charged to a record: those in which it was alone, or the culprit.
//
// The count belongs to the offset and not to the Record. Suppose that a record fails twice, succeeds, and
// its transaction is aborted. Its retry is gone by then, and a share group returns it as a new Record. So
// does a consumer group after it has trimmed the partition.
type attempts struct {
	charged map[recordID]charge
	pruneAt int // the size of charged at which it is next pruned, if that is at least minPruneAt
}

type recordID struct {
	partition PartitionID
	offset    int64
}

// charge is what [attempts] knows about one record.
type charge struct {
	failures int
	seenAt   time.Time // when the member was last known to have the record
}

const minPruneAt = 1024

func (r *Record[R]) id() recordID { return recordID{r.partition.id, r.Offset} }

// add charges a failure to a record.
func (a *attempts) add(id recordID, now time.Time) {
	if a.charged == nil {
		a.charged = make(map[recordID]charge)
	}
	a.charged[id] = charge{failures: a.charged[id].failures + 1, seenAt: now}
}

// noteSeen records that the member still has a record.
func (a *attempts) noteSeen(id recordID, now time.Time) {
	if c, ok := a.charged[id]; ok {
		a.charged[id] = charge{failures: c.failures, seenAt: now}
	}
}

// forget drops the count of a record that is committed.
func (a *attempts) forget(id recordID) {
	if len(a.charged) > 0 {
		delete(a.charged, id)
	}
}

func (a *attempts) needsPruning() bool { return len(a.charged) >= max(a.pruneAt, minPruneAt) }

// prune forgets the records that have gone to other members.
func (a *attempts) prune(mayReturn func(id PartitionID, seenAt time.Time) bool) {
	for id, c := range a.charged {
		if !mayReturn(id.partition, c.seenAt) {
			delete(a.charged, id)
		}
	}
	a.pruneAt = 2 * len(a.charged)
}

// chargeFailure counts a failure of r, and prunes the counts whenever their number has doubled.
func (s *Scheduler[R]) chargeFailure(r *Record[R]) {
	s.attempts.add(r.id(), s.clock.now)
	if !s.attempts.needsPruning() {
		return
	}
	for _, p := range s.partitions {
		for buffered := p.head; buffered != nil; buffered = buffered.next {
			s.attempts.noteSeen(buffered.id(), s.clock.now)
		}
	}
	s.attempts.prune(s.policy.mayGetRecordAgain)
}

// failuresOf returns [Call.Failures].
func (s *Scheduler[R]) failuresOf(recs []*Record[R]) (failures map[R]int) {
	if len(s.attempts.charged) == 0 {
		return nil
	}
	for _, r := range recs {
		if c, ok := s.attempts.charged[r.id()]; ok {
			if failures == nil {
				failures = make(map[R]int)
			}
			failures[r.Value] = c.failures
		}
	}
	return failures
}
