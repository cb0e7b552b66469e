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
	isWaiting bool
	hasWaited bool // since the last call of fresh records
	missing   int  // records, while it is waiting

	cohorts []cohort // oldest first; a record from before them waits no longer
	// followsAbort is set until the next call. A share group fetches an aborted transaction's records again,
	// and they would look new.
	followsAbort bool

	longestLock time.Duration // the most that a LocksLeft has had
	locksEndAt  time.Time     // zero if unknown
}

// cohort is the records that have entered the buffer at one time, by the seqs of the first and the last.
type cohort struct {
	first, last uint64
	at          time.Time
}

// lockReserve is the fraction of a lock at which the wait ends. The source renews a lock when a quarter
// of what it reports is left, so only a lock that is not renewed gets this far.
const lockReserve = 6

// startWait follows a record's entry into the buffer.
func (s *Scheduler[R]) startWait(r *Record[R]) {
	if s.cfg.BatchWait == 0 {
		return
	}
	b := &s.batch
	if n := len(b.cohorts); n == 0 || !b.cohorts[n-1].at.Equal(s.now) {
		b.cohorts = append(b.cohorts, cohort{first: r.seq, at: s.now})
	}
	b.cohorts[len(b.cohorts)-1].last, b.locksEndAt = r.seq, time.Time{}
}

func (s *Scheduler[R]) noteLocksLeft(left time.Duration) {
	b := &s.batch
	b.longestLock = max(b.longestLock, left)
	b.locksEndAt = s.now.Add(left - b.longestLock/lockReserve)
}

// regulateBatch decides whether fresh records wait. During a call, those behind it are not listed yet.
func (s *Scheduler[R]) regulateBatch() {
	if s.cfg.BatchWait == 0 || len(s.running) > 0 {
		return
	}
	b, records, oldest, mayWait := &s.batch, 0, uint64(math.MaxUint64), true
	for _, t := range s.turns.lines[fresh] {
		p := t.partition
		first := p.queues[fresh][0]
		records, oldest = records+s.freshIn(p), min(oldest, first.seq)
		isFetched := !p.isAtQuota && p.gate == gateOpen && !s.isSkipped(p)
		mayWait = mayWait && first.cause == nil && isFetched
	}
	for len(b.cohorts) > 0 && b.cohorts[0].last < oldest {
		b.cohorts = b.cohorts[1:]
	}
	b.missing = s.batchSize() - records
	b.isWaiting = records > 0 && b.missing > 0 && mayWait && !s.endsBatchEarly() && !s.hasWaitedForBatch(oldest)
	b.hasWaited = b.hasWaited || b.isWaiting
}

// batchSize returns how many records to wait for. A share group whose calls are slow locks no more than
// it can run soon (rule 13).
func (s *Scheduler[R]) batchSize() int {
	switch size := &s.deliveries.size; {
	case s.cfg.BatchWait == 0:
		return 0
	case max(size.last.took, size.other.took) >= SlowCall:
		return min(size.records, s.cfg.MaxRecords)
	}
	return s.cfg.MaxRecords
}

func (s *Scheduler[R]) endsBatchEarly() bool {
	b := &s.batch
	isDraining := s.stopping || s.ending != nil || len(s.revocations) > 0
	isFull := s.policy.room() <= 0 && len(s.done) == 0 && s.operation == opNone // no commit will make room
	return isDraining || isFull || b.followsAbort || !b.locksEndAt.IsZero() && s.hasCome(b.locksEndAt)
}

func (s *Scheduler[R]) hasWaitedForBatch(oldest uint64) bool {
	cohorts := s.batch.cohorts
	return len(cohorts) == 0 || oldest < cohorts[0].first || s.hasCome(cohorts[0].at.Add(s.cfg.BatchWait))
}

// flushBatch follows the start of a drain, and lets it run the records that have been waiting.
func (s *Scheduler[R]) flushBatch() {
	if !s.batch.isWaiting {
		return
	}
	for _, t := range s.turns.lines[fresh] {
		if p := t.partition; s.isGivingUp(p) {
			p.drainUpTo = s.seq + 1
		}
	}
}

// endBatch follows the start of a call of fresh records, and reports whether they have waited.
func (s *Scheduler[R]) endBatch() (hasWaited bool) {
	b := &s.batch
	hasWaited, b.hasWaited, b.followsAbort = b.hasWaited, false, false
	return hasWaited
}

// awaited returns how many of limit records a share group should fetch.
func (b *batchWait) awaited(limit int) int {
	if b.isWaiting {
		return min(limit, b.missing)
	}
	return limit
}
