package publisher

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

// demandMemory is how long Stats lists a stall after a call has last needed its partition. It is longer than the usual
// scrape intervals, so that an alert sees the stall of a partition with few calls.
const demandMemory = time.Minute

// demand says whether a stall concerns any call, and is used only for Stats.
//
// Only a call's acknowledged record ends a stall. So a partition that gets no further calls stays in quarantine after it
// has recovered, and would raise an alert forever.
type demand struct {
	partitions map[coordinator.Partition]struct{} // those that calls have needed; several if the stall is a leader's
	waiters    int
	lastAt     time.Time
}

func (m *demand) note(d destination) {
	if m.partitions == nil {
		m.partitions = make(map[coordinator.Partition]struct{})
	}
	m.partitions[d.Partition] = struct{}{}
	m.lastAt = time.Now()
}

func (m *demand) isCurrent() bool { return m.waiters > 0 || time.Since(m.lastAt) < demandMemory }

// addWaiters counts a call that begins (1) or stops (-1) waiting for d, whose stall is s.
func (q *quarantine) addWaiters(s *stall, d destination, delta int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	s.demand.note(d)
	s.demand.waiters += delta
}

// inDemand returns the stalled partitions that calls need, in order.
func (q *quarantine) inDemand() (stalled []StalledPartition) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, s := range slices.AppendSeq(slices.Collect(maps.Values(q.partitions)), maps.Values(q.leaders)) {
		if !s.demand.isCurrent() {
			continue
		}
		for p := range s.demand.partitions {
			stalled = append(stalled, StalledPartition{Topic: p.Topic, Partition: p.Index})
		}
	}
	slices.SortFunc(stalled, func(a, b StalledPartition) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
	return slices.Compact(stalled)
}
