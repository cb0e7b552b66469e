package scheduler

import (
	"math"
	"time"
)

// batchWait holds back fresh records until they fill a call, or the oldest has waited for
// [Config.BatchWait]. Retries, probes, solo calls and commits continue meanwhile.
//
// The wait ends early if it cannot gain records, or would cost them something:
//
//   - The buffer is full, or one of the records' partitions is not being fetched.
//   - A record has been in a call before, and so has had its wait.
//   - A share group's lock is running out. Releasing the record would cost it a delivery.
//   - The member stops or gives up partitions. A drain starts no serial call otherwise, but these records
//     would be committed by now if they had not waited.
type batchWait struct {
	isWaiting bool // fresh records are held back now
	hasWaited bool // they have been held back since the last call of fresh records
	missing   int  // while isWaiting, how many more records would fill the call

	cohorts []cohort // oldest first; a record from before them waits no longer
	// followsAbort is set from a share group's abort until the next call. The group delivers the aborted transaction's
	// records again, and they would look new.
	followsAbort bool

	longestLock time.Duration // the most time that a [LocksLeft] has had
	locksEndAt  time.Time     // when the wait must end because a lock runs out; zero if unknown
}

// cohort is the records that have entered the buffer at one time, by the seqs of the first and the last.
type cohort struct {
	first, last uint64
	at          time.Time
}

// lockMargin ends the wait when 1/lockMargin of a lock is left. The source renews a lock when a quarter
// of what it reports is left, so only a lock that is not renewed gets this far.
const lockMargin = 6

// noteRecord starts the wait of a record that has entered the buffer.
func (b *batchWait) noteRecord(seq uint64, now time.Time) {
	if n := len(b.cohorts); n == 0 || !b.cohorts[n-1].at.Equal(now) {
		b.cohorts = append(b.cohorts, cohort{first: seq, at: now})
	}
	b.cohorts[len(b.cohorts)-1].last = seq
	b.locksEndAt = time.Time{}
}

// noteLocksLeft sets locksEndAt from the least time that a queued record's lock has left.
func (b *batchWait) noteLocksLeft(left time.Duration, now time.Time) {
	b.longestLock = max(b.longestLock, left)
	b.locksEndAt = now.Add(left - b.longestLock/lockMargin)
}

// noteFailedCommit sets followsAbort from the verdict for the records of a share group's failed commit.
func (b *batchWait) noteFailedCommit(verdict Verdict) { b.followsAbort = verdict == Requeue }

// dropCohortsBefore forgets the cohorts that end before a seq.
func (b *batchWait) dropCohortsBefore(seq uint64) {
	for len(b.cohorts) > 0 && b.cohorts[0].last < seq {
		b.cohorts = b.cohorts[1:]
	}
}

// isOver reports whether the oldest fresh record, given by its seq, has waited for limit. If not, it arranges for a Tick.
func (b *batchWait) isOver(oldest uint64, limit time.Duration, clock *clock) bool {
	hasNoCohort := len(b.cohorts) == 0 || oldest < b.cohorts[0].first
	return hasNoCohort || clock.dueOrWake(b.endsAt(limit))
}

// endsAt returns when the oldest cohort has waited for limit. There is one while isWaiting.
func (b *batchWait) endsAt(limit time.Duration) time.Time { return b.cohorts[0].at.Add(limit) }

func (b *batchWait) setWaiting(isWaiting bool, missing int) {
	b.isWaiting = isWaiting
	b.missing = missing
	if isWaiting {
		b.hasWaited = true
	}
}

// endWait records the start of a call of fresh records, and reports whether they have waited.
func (b *batchWait) endWait() (hasWaited bool) {
	hasWaited = b.hasWaited
	b.hasWaited = false
	b.followsAbort = false
	return hasWaited
}

// awaited returns how many of limit records a share group should fetch.
func (b *batchWait) awaited(limit int) int {
	if b.isWaiting {
		return min(limit, b.missing)
	}
	return limit
}

// regulateBatch decides whether fresh records wait. During a call, those behind it are not listed yet.
func (s *Scheduler[R]) regulateBatch() {
	if s.cfg.BatchWait == 0 || len(s.calls.running) > 0 {
		return
	}
	records := 0
	oldest := uint64(math.MaxUint64)
	mayWait := true
	for _, t := range s.turns.lines[fresh] {
		p := t.partition
		first := p.queues[fresh][0]
		records += p.freshRecords(s.cfg.Ordering)
		oldest = min(oldest, first.seq)
		isFetched := !p.quota.isReached && p.admission.mode == fetching && !s.isSkipped(p)
		wasInCall := first.cause != nil
		if !isFetched || wasInCall {
			mayWait = false
		}
	}
	s.batch.dropCohortsBefore(oldest)
	missing := s.batchSize() - records
	isPartial := records > 0 && missing > 0
	isWaiting := isPartial && mayWait && !s.endsBatchEarly() && !s.batch.isOver(oldest, s.cfg.BatchWait, &s.clock)
	s.batch.setWaiting(isWaiting, missing)
}

// batchSize returns how many records to wait for. A share group whose calls are slow locks no more than
// it can run soon (rule 13).
func (s *Scheduler[R]) batchSize() int {
	switch {
	case s.cfg.BatchWait == 0:
		return 0
	case s.lockSize.Longest() >= SlowCall:
		return min(s.lockSize.Records(), s.cfg.MaxRecords)
	}
	return s.cfg.MaxRecords
}

// endsBatchEarly checks those reasons to end the wait that concern the whole member.
func (s *Scheduler[R]) endsBatchEarly() bool {
	isDraining := s.shutdown.isActive || s.unwritables.ending != nil || s.rebalance.isWaiting()
	expectsCommit := len(s.pending.calls) > 0 || s.destination.operation != opNone
	staysFull := s.policy.freeBytes() <= 0 && !expectsCommit
	if isDraining || staysFull || s.batch.followsAbort {
		return true
	}
	return !s.batch.locksEndAt.IsZero() && s.clock.dueOrWake(s.batch.locksEndAt)
}

// flushBatch lets a drain that has just begun run the records that have been waiting for a full call.
func (s *Scheduler[R]) flushBatch() {
	if !s.batch.isWaiting {
		return
	}
	for _, t := range s.turns.lines[fresh] {
		if p := t.partition; s.isGivingUp(p) {
			p.drainUpTo = s.clock.seq + 1
		}
	}
}
