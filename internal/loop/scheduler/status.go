package scheduler

import (
	"fmt"
	"time"
)

// Status is a snapshot of a scheduler.
type Status struct {
	// Err is why some work is not progressing.
	Err        error
	LastCommit time.Time
	Partitions []PartitionStatus
	Running    int
	// Bytes is the size of the buffered input and output.
	Bytes int64
	// Stuck is true if a call has outlasted CallTimeout by [ExpelAfter]. One that joins its transaction
	// does not count, since it may be waiting for a broker.
	Stuck bool
}

// PartitionStatus is the progress of a partition.
type PartitionStatus struct {
	Partition PartitionID
	// Offset is that of the oldest uncommitted record, or else the next to fetch.
	Offset int64
	// BlockedSince is when that record first failed, or zero.
	BlockedSince time.Time
	// Postponed means that the application has postponed that record.
	Postponed bool
	// FetchPaused means that the partition is at its quota, or waits for its turn to be fetched.
	FetchPaused bool
}

// errorLinger is how long after its backoff an error is still current if no attempt has finished.
const errorLinger = 5 * time.Second

// Status returns the state at the given time.
func (s *Scheduler[R]) Status(now time.Time) Status {
	st := Status{Err: s.memberErr(now), LastCommit: s.destination.lastCommit, Running: len(s.calls.running), Bytes: s.buffer.bytes}
	if len(s.calls.running) > 0 && s.cfg.CallTimeout > 0 {
		oldest := s.calls.running[0]
		mayWaitForBroker := oldest == s.calls.joining || oldest.written
		st.Stuck = now.Sub(oldest.Began) >= s.cfg.CallTimeout+ExpelAfter && !mayWaitForBroker
	}
	var longestFailing *Record[R]
	var overflowing *partition[R]
	for _, p := range s.partitions {
		oldest, failing := s.oldestOf(p)
		st.Partitions = append(st.Partitions, p.status(oldest))
		if failing != nil && (longestFailing == nil || failing.retry.since.Before(longestFailing.retry.since)) {
			longestFailing = failing
		}
		if overflowing == nil && p.gaps.overflows && p.head != nil {
			overflowing = p
		}
	}
	if st.Err == nil && longestFailing != nil {
		st.Err = s.cfg.describe(longestFailing.Value, *longestFailing.cause)
		if s.lacksComparison(longestFailing) {
			st.Err = fmt.Errorf("%w; %w", st.Err, errNoComparison)
		}
		if longestFailing.partition.gaps.overflows {
			st.Err = fmt.Errorf("%w; %w", st.Err, errOverflow)
		}
	}
	if st.Err == nil && overflowing != nil {
		st.Err = s.overflowErr(overflowing)
	}
	return st
}

// status returns the progress of p, whose record with the lowest offset is oldest. That is nil if p has no records.
func (p *partition[R]) status(oldest *Record[R]) PartitionStatus {
	isHeldBack := p.quota.isReached || p.admission.mode != fetching
	ps := PartitionStatus{Partition: p.id, Offset: p.next.Offset, FetchPaused: isHeldBack && !p.isRestoring}
	if oldest == nil {
		return ps
	}
	ps.Offset = oldest.Offset
	ps.Postponed = oldest.isPostponed()
	if oldest.hasFailed() {
		ps.BlockedSince = oldest.retry.since
	}
	return ps
}

// memberErr returns why all partitions may be held up.
func (s *Scheduler[R]) memberErr(now time.Time) error {
	isCurrent := func(t throttle) bool { return now.Before(t.until.Add(errorLinger)) }
	switch {
	case s.destination.isStalled:
		return s.stallErr(now)
	case len(s.calls.running) > 0 && s.calls.running[0].overdue:
		return s.overdueErr(s.calls.running[0])
	case s.destination.err != nil && (isCurrent(s.destination.backoff) || s.buffer.bytes > 0):
		return s.destination.err
	case s.fetch.err != nil && isCurrent(s.fetch.backoff):
		return s.fetch.err
	}
	return nil
}

// oldestOf returns a partition's record with the lowest offset, and the failing one that holds it up.
func (s *Scheduler[R]) oldestOf(p *partition[R]) (oldest, failing *Record[R]) {
	for r := p.head; r != nil; r = r.next {
		if oldest == nil || r.Offset < oldest.Offset {
			oldest = r
		}
		// A record that has failed alone is a better explanation than one that has only failed in a batch.
		if r.hasFailed() && (failing == nil || r.retry.history.hasFailedAlone() && !failing.retry.history.hasFailedAlone()) {
			failing = r
		}
		// In a consumer group the head is the oldest, so the loop continues only to find a failing record.
		onlyHeadMatters := s.cfg.FitsGaps == nil && !p.head.isPostponed()
		seeksFailing := !onlyHeadMatters && p.hasFailures() && failing == nil
		if s.cfg.isOrdered() && !seeksFailing {
			break
		}
	}
	return oldest, failing
}
