package group

import (
	"context"
	"fmt"
	"math"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// If retention deletes the offset of a partition's first fetch, kgo continues at ConsumeResetOffset,
// which may be the end. That is meant for a group that has fallen behind the log. But a loop's position
// can be far behind its progress:
//
//   - Suppose that offset 100 keeps failing while 101 to 999 are committed, and retention deletes
//     everything before 250. The next owner starts at 100. A reset would skip the other gaps, and all
//     records from 1000 on.
//   - After SetOffsets, kgo treats the next fetch as the first, although the member has been reading.
//   - A backlog may wait minutes for its first turn to be fetched.
//
// In all cases the loop continues at the log's start, as kgo does for a partition that it is reading.

// finishedEnd returns the offset after the last finished one, or -1 if there is none.
func finishedEnd(f scheduler.Finished) int64 {
	if len(f.Ranges) == 0 {
		return -1
	}
	return f.Ranges[len(f.Ranges)-1].To
}

// logStartsAmongGaps returns the log start of each partition where that lies beyond the committed offset, but not
// beyond the finished ranges. If a leader does not respond, overridesReset corrects kgo later.
func (ms *membership) logStartsAmongGaps(ctx context.Context, metadata map[partitionKey]offsetmeta.Metadata) map[partitionKey]int64 {
	timestamps := make(map[partitionKey]int64)
	for key, m := range metadata {
		if len(m.Finished.Ranges) > 0 {
			timestamps[key] = request.Earliest
		}
	}
	if len(timestamps) == 0 || ms.cfg.hasNoResetOffset {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, logEndTimeout)
	defer cancel()
	found, _ := ms.listOffsets(ctx, request.ReadUncommitted, timestamps)
	starts := make(map[partitionKey]int64)
	for key, start := range found {
		if m := metadata[key]; m.Offset < start.offset && start.offset <= finishedEnd(m.Finished) {
			starts[key] = start.offset
		}
	}
	return starts
}

// skipToLogStarts moves new assignments to where kgo will begin, and reports the deleted gaps.
func (ms *membership) skipToLogStarts(starts map[partitionKey]int64) {
	var failures []scheduler.Failure
	ms.mu.Lock()
	for key, start := range starts {
		if a := ms.owned.partitions[key]; a != nil && a.next < start {
			failures = append(failures, a.jumpTo(start))
			ms.queueSkip(a, start)
		}
	}
	ms.mu.Unlock()
	for _, f := range failures {
		ms.report(f)
	}
}

// overridesReset reports whether kgo's jump to an offset has skipped records that the loop must read.
func (a *assignment) overridesReset(logStart, to int64) bool {
	return logStart < to && logStart <= a.noResetUpTo
}

// fellBehind handles a position that retention has deleted, after which kgo has jumped to an offset. It
// may leave a rewind pending. ms.mu is held.
func (ms *membership) fellBehind(a *assignment, logStart, to int64) scheduler.Failure {
	f := a.jumpTo(min(logStart, to))
	switch {
	case a.overridesReset(logStart, to):
		ms.rewindSoon(a, scheduler.Position{Offset: logStart, LeaderEpoch: -1})
	case logStart < to:
		a.next = to
		f.Err = fmt.Errorf("%w; the loop continues at offset %d", f.Err, to)
	}
	return f
}

// awaitsFirstTurn reports whether the loop has paused a partition before kgo has returned any of its records, and has
// not seen yet that its position is in the log.
func (a *assignment) awaitsFirstTurn() bool {
	return a.pause != notPaused && !a.hasRecords && a.next >= 0 && a.noResetUpTo != math.MaxInt64
}

// mayHideReset reports whether kgo may have skipped to the end, where no record shows it, and the loop would override that.
func (a *assignment) mayHideReset() bool { return a.noResetUpTo >= 0 && !a.isInKgo() }

// checkLogStarts finds the positions that retention has deleted while kgo returned nothing. waiting has the partitions
// that have had records to fetch since the last check, and says for each whether its records are overdue. If those of
// a partition are overdue although its position is not known to be deleted, checkLogStarts returns an error.
func (ms *membership) checkLogStarts(ctx context.Context, waiting map[*assignment]bool) (err error) {
	mayOverride := !ms.cfg.hasNoResetOffset
	starts, _ := ms.listOwned(ctx, ms.cfg.isolationLevel, request.Earliest, func(a *assignment) bool {
		isOverdue, isWaiting := waiting[a]
		mayBeReset := isWaiting && a.mayHideReset()
		mayNeedOverride := mayBeReset || a.awaitsFirstTurn()
		return isOverdue || mayOverride && mayNeedOverride
	})
	var resets []scheduler.Failure
	ms.mu.Lock()
	for key, a := range ms.owned.partitions {
		hasMoved := a.next != a.nextAtCheck || a.rewindTo != nil
		if hasMoved {
			continue
		}
		isOverdue, isWaiting := waiting[a]
		start, isListed := starts[key]
		isDeleted := isListed && start.offset > a.next
		needsOverride := isWaiting && a.mayHideReset() && start.offset <= a.noResetUpTo
		switch {
		case isListed && !isDeleted && a.awaitsFirstTurn():
			a.noResetUpTo = math.MaxInt64 // the position is in the log, so the loop overrides any later reset
		case isDeleted && (isOverdue || needsOverride):
			resets = append(resets, ms.fellBehind(a, start.offset, max(a.end, start.offset)))
			ms.queueSkip(a, start.offset)
		case isOverdue && err == nil:
			err = partitionErr(key.topic, key.index, fmt.Errorf("fetches return nothing from offset %d, although the partition ends at %d", a.next, a.end))
		}
	}
	ms.mu.Unlock()
	for _, f := range resets {
		ms.report(f)
	}
	return err
}
