package group

import (
	"math"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// Rewind sets the position at which a paused partition will resume. kgo is not told yet, because SetOffsets makes it
// drop what it has buffered for all partitions. All pending rewinds are carried out when one of their partitions resumes.
func (s *Source) Rewind(to scheduler.Offset, serial int) {
	s.withAssignment(to.Partition, func(_ *membership, a *assignment) {
		a.rewindTo = &to.Position
		a.rewinds = serial // later batches repeat it, so that the scheduler can tell them from earlier ones
		a.unverified = nil // the next record follows this rewind, so it says nothing about an earlier seek
	})
}

// rewind carries out all pending rewinds. Only Poll calls it.
func (ms *membership) rewind() {
	ms.cl.PollRecords(member.Canceled, 1) // takes no records, but blocks rebalances
	defer ms.cl.AllowRebalance()
	offsets := make(map[string]map[int32]kgo.EpochOffset)
	ms.mu.Lock()
	for key, a := range ms.owned.partitions {
		to := a.rewindTo
		if to == nil {
			continue
		}
		if offsets[key.topic] == nil {
			offsets[key.topic] = make(map[int32]kgo.EpochOffset)
		}
		offsets[key.topic][key.index] = kgo.EpochOffset{Epoch: to.LeaderEpoch, Offset: to.Offset}
		a.next = to.Offset
		a.rewindTo = nil
		// After SetOffsets, kgo jumps to ConsumeResetOffset if retention deletes the position. That could skip
		// records, so the loop must override the jump wherever the log starts: see logstart.go.
		a.noResetUpTo = math.MaxInt64
		a.bufferedTo.Store(0) // SetOffsets drops the records that kgo has buffered
	}
	ms.mu.Unlock()
	ms.cl.SetOffsets(offsets)
}

// rewindSoon interrupts the running poll, and makes the next one begin with a rewind of a. ms.mu is held.
func (ms *membership) rewindSoon(a *assignment, to scheduler.Position) {
	a.rewindTo = &to
	ms.mustRewind = true
	ms.interrupt()
}
