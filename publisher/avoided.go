package publisher

import (
	"maps"
	"slices"
	"sync"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// avoidedPartitions keeps records without a key away from the partitions on which attempts are stuck. Nobody can
// predict where such a record goes, so the quarantine alone would allow this sequence:
//
//  1. Partition P is below its minimum ISR. A session's partitioner chooses P, which ties up that ID.
//  2. The scout's partitioner chooses another partition, which ends the topic's quarantine.
//  3. Each session sooner or later chooses P, until no ID is left for any topic.
//
// An avoided partition needs no scout. The stuck attempt ends when the partition has accepted its record or its marker.
type avoidedPartitions struct {
	mu    sync.Mutex
	stuck map[coordinator.Partition]*attempt // the last attempt that has stalled there
}

// add avoids partitions until they acknowledge a record, or until a has released its session.
func (p *avoidedPartitions) add(a *attempt, partitions []coordinator.Partition) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stuck == nil {
		p.stuck = make(map[coordinator.Partition]*attempt)
	}
	for _, partition := range partitions {
		p.stuck[partition] = a
	}
}

func (p *avoidedPartitions) remove(partition coordinator.Partition) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.stuck, partition)
}

func (p *avoidedPartitions) removeAllOf(a *attempt) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.stuck, func(_ coordinator.Partition, stuck *attempt) bool { return stuck == a })
}

func (p *avoidedPartitions) list() []coordinator.Partition {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Collect(maps.Keys(p.stuck))
}
