package scheduler

import "cmp"

// Head is the uncommitted record with the lowest offset in a partition.
type Head[R comparable] struct {
	Record R
	Offset int64
}

// Heads returns the head of each partition that has one. The Epoch of a key is 0.
func (s *Scheduler[R]) Heads() map[PartitionID]Head[R] {
	heads := make(map[PartitionID]Head[R])
	for _, p := range s.partitions {
		oldest, _ := s.oldestOf(p)
		if r := cmp.Or(oldest, p.arrivals.firstRecord()); r != nil {
			heads[PartitionID{Topic: p.id.Topic, Index: p.id.Index}] = Head[R]{r.Value, r.Offset}
		}
	}
	return heads
}
