package group

import (
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// checkPosition compares where a partition's polled records begin with where they should. If that leaves
// a rewind pending, the caller must drop the records. ms.mu is held.
//
// It also notes that kgo has returned records of the assignment. From then on, kgo itself continues at the log's
// start if retention deletes the position, so the loop has no reset to override: see logstart.go.
func (ms *membership) checkPosition(a *assignment, f *kgo.FetchPartition) (failures []scheduler.Failure) {
	ms.verifySeek(a, f.Records[0])
	first := f.Records[0].Offset
	switch {
	case a.next < 0 || a.rewindTo != nil: // the position is unknown, or the seek was undone
	case first < a.next && ms.cfg.Changelog != "":
		// The table already has the effects of these offsets, so they must not be processed again.
		a.rewindTo = &scheduler.Position{Offset: a.next, LeaderEpoch: -1}
		err := partitionErr(a.id.Topic, a.id.Index, changelog.WentBack(a.next, first))
		failures = append(failures, *scheduler.Ending(OpReset, 0, err))
	case first < a.next && !a.hasRecords && !ms.cfg.hasChosenReset:
		// kgo has seen no truncation, and has no last record to go back from. It would repeat the whole partition.
		a.rewindTo = &scheduler.Position{Offset: a.next, LeaderEpoch: -1}
		err := fmt.Errorf("the group's offset %d is beyond the log's end: reset it to the first record that was not processed, "+
			"or pass a kgo.ConsumeResetOffset that says where to continue", a.next)
		failures = append(failures, *scheduler.Ending(OpReset, 0, partitionErr(a.id.Topic, a.id.Index, err)))
	case first < a.next:
		failures = append(failures, a.jumpTo(first))
	case first > a.next && f.LogStartOffset > a.next:
		failures = append(failures, ms.fellBehind(a, f.LogStartOffset, first))
	}
	a.noResetUpTo = -1
	a.hasRecords = true
	return failures
}

// jumpTo moves the position to where the log has forced it, and returns a failure that describes the jump.
func (a *assignment) jumpTo(to int64) scheduler.Failure {
	from := a.next
	a.next = to
	var finished int64
	for _, r := range a.inherited.Within(from, to).Ranges {
		finished += r.To - r.From
	}
	var err error
	switch {
	case to < from:
		a.inherited = a.inherited.Within(0, to)
		err = fmt.Errorf("the log does not have offset %d any more, so records are read again from offset %d", from, to)
	case finished > 0:
		err = fmt.Errorf("offsets %d to %d were deleted, by retention for example, while %d of them were unprocessed gaps", from, to-1, to-from-finished)
	default:
		err = fmt.Errorf("offsets %d to %d were deleted, by retention for example, before they were processed", from, to-1)
	}
	return scheduler.Failure{Op: OpReset, Err: partitionErr(a.id.Topic, a.id.Index, err)}
}

// skip is a jump over deleted records that no record has followed. Unless the scheduler learns of it, the
// group keeps their gaps, and each new owner reports them again. A skip is found when an assignment begins below the
// log's start, or later by a health check.
type skip struct {
	a *assignment
	// next is the assignment's position after the jump. The skip is obsolete once that position changes.
	next int64
	// logStart is the first offset that the log still has, and the position that the scheduler is told of. It is
	// less than next if kgo's reset offset has also skipped records that still exist: see fellBehind.
	logStart int64
}

// queueSkip makes the running poll, or else the next poll, return a skip. ms.mu is held.
func (ms *membership) queueSkip(a *assignment, logStart int64) {
	ms.skips = append(ms.skips, skip{a: a, next: a.next, logStart: logStart})
	ms.interrupt()
}

// takeSkips returns an empty batch for each skip after which nothing was fetched. ms.mu is held.
func (ms *membership) takeSkips() (batches []scheduler.Batch[*kgo.Record]) {
	for _, s := range ms.skips {
		a := s.a
		hasEnded := ms.owned.of(a.id) == nil
		hasMoved := a.next != s.next || a.rewindTo != nil
		if hasEnded || hasMoved {
			continue
		}
		batches = append(batches, scheduler.Batch[*kgo.Record]{
			Partition: a.id, Next: scheduler.Position{Offset: s.logStart, LeaderEpoch: -1}, Rewinds: a.rewinds,
		})
	}
	ms.skips = nil
	return batches
}
