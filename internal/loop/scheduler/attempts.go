package scheduler

import "time"

// attempts counts the failures that are charged to a record: those in which it was alone, or the culprit.
//
// The count belongs to the offset and not to the Record. Suppose that a record fails twice, succeeds, and
// its transaction is aborted. Its retry is gone by then, and a share group returns it as a new Record. So
// does a consumer group after it has trimmed the partition.
type attempts struct {
	charged map[recordID]charge
	pruneAt int // the size of charged
}

type recordID struct {
	partition PartitionID
	offset    int64
}

type charge struct {
	failures int
	seenAt   time.Time // when the member was last known to have the record
}

const minPruneAt = 1024

func (r *Record[R]) id() recordID { return recordID{r.partition.id, r.Offset} }

func (s *Scheduler[R]) chargeFailure(r *Record[R]) {
	a := &s.attempts
	if a.charged == nil {
		a.charged = make(map[recordID]charge)
	}
	a.charged[r.id()] = charge{a.charged[r.id()].failures + 1, s.now}
	if len(a.charged) >= max(a.pruneAt, minPruneAt) {
		s.pruneCharges()
		a.pruneAt = 2 * len(a.charged)
	}
}

// forgetFailures follows the commit of a record.
func (s *Scheduler[R]) forgetFailures(r *Record[R]) {
	if len(s.attempts.charged) > 0 {
		delete(s.attempts.charged, r.id())
	}
}

// pruneCharges forgets the records that have gone to other members.
func (s *Scheduler[R]) pruneCharges() {
	charged := s.attempts.charged
	for _, p := range s.partitions {
		for r := p.head; r != nil; r = r.next {
			if c, ok := charged[r.id()]; ok {
				charged[r.id()] = charge{c.failures, s.now}
			}
		}
	}
	for id, c := range charged {
		if !s.policy.mayGetAgain(id.partition, c.seenAt) {
			delete(charged, id)
		}
	}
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
