package scheduler

import (
	"slices"
	"time"
)

// spacing limits how often commits write each partition of a table (rule 15).
//
// Each such commit leaves a marker in the changelog's partition, which compaction keeps for at least a day, and which
// every restore reads. A member that commits whenever it is idle leaves one for nearly each record: ten keys at 200
// records a second make a restore read a gigabyte.
//
// So each partition earns one marker per [Config.TableSpacing], and can save those of markerSavingTime. A commit waits
// only if a partition that it writes has none. A fixed pause between commits would bound the markers too. But a caller
// that awaits each response before its next request needs one commit per request anyway. The pause would hold even a
// short burst to ten requests a second, and save no marker.
//
// A result does not say which of its records have written, so a call counts for the partitions of all its records.
//
// A commit does not wait during a drain, if the buffer is full, or if a retry or a dead letter needs the next transaction.
type spacing[R comparable] struct {
	waiting  int    // how many processed calls have table writes that no transaction has taken
	txn      uint64 // numbers the transactions that take such calls
	isWaived bool   // the next commit does not wait
}

// markerSavingTime is for how long a partition can save the markers that it earns. Without a limit, a quiet month
// would allow a month's markers in one day.
const markerSavingTime = time.Minute

// partitionSpacing is a partition's allowance of markers. The first marker is free, and earning begins with it. If a
// partition began with a full allowance, each rebalance would add a minute's markers.
type partitionSpacing struct {
	nextMarkerAt time.Time // when the next marker is earned; the further in the past, the more are saved
	waiting      int       // how many of the partition's records are in the calls that spacing.waiting counts
	lastTxn      uint64    // the last transaction that has spent a marker
}

// spend takes one marker for a transaction, however often it is called. A commit that could not wait leaves no debt:
// after a thousand retries, the next ordinary commit would otherwise wait for a thousand intervals.
func (ps *partitionSpacing) spend(txn uint64, now time.Time, interval time.Duration) {
	if ps.lastTxn == txn {
		return
	}
	ps.lastTxn = txn
	isFirst := ps.nextMarkerAt.IsZero()
	if isFirst {
		ps.nextMarkerAt = now
	}
	saved := now.Sub(ps.nextMarkerAt)
	saved = max(saved, 0)
	saved = min(saved, markerSavingTime)
	ps.nextMarkerAt = now.Add(interval - saved)
}

// add counts a processed call that has written to the table.
func (sp *spacing[R]) add(c *Call[R]) {
	c.hasTableWrites = true
	sp.waiting++
	for _, r := range c.records {
		r.partition.spacing.waiting++
	}
}

// remove stops counting a call, if it was counted.
func (sp *spacing[R]) remove(c *Call[R]) {
	if !c.hasTableWrites {
		return
	}
	c.hasTableWrites = false
	sp.waiting--
	for _, r := range c.records {
		r.partition.spacing.waiting--
	}
}

// take notes that a transaction begins to write some calls, and spends a marker of each partition that they write.
func (sp *spacing[R]) take(calls []*Call[R], now time.Time, interval time.Duration) {
	if sp.waiting == 0 {
		return
	}
	sp.txn++
	for _, c := range calls {
		if !c.hasTableWrites {
			continue
		}
		for _, r := range c.records {
			r.partition.spacing.spend(sp.txn, now, interval)
		}
		sp.remove(c)
	}
}

func (sp *spacing[R]) waive()     { sp.isWaived = true }
func (sp *spacing[R]) endWaiver() { sp.isWaived = false }

// spacingAllowsCommit reports whether a commit may begin now. If not, it arranges for a Tick when one may.
func (s *Scheduler[R]) spacingAllowsCommit() bool {
	sp := &s.spacing
	writesNothing := sp.waiting == 0
	return writesNothing || sp.isWaived || s.clock.dueOrWake(s.markersEarnedAt()) || s.waitsForBuffer()
}

// markersEarnedAt returns when each partition with waiting table writes has a marker.
func (s *Scheduler[R]) markersEarnedAt() (latest time.Time) {
	for _, p := range s.partitions {
		isWritten := p.spacing.waiting > 0
		if isWritten && p.spacing.nextMarkerAt.After(latest) {
			latest = p.spacing.nextMarkerAt
		}
	}
	return latest
}

// waitsForBuffer reports whether calls are held up because processed records take the room that they need.
func (s *Scheduler[R]) waitsForBuffer() bool {
	outputIsFull := s.buffer.output > s.cfg.MaxBytes/2 || len(s.outputRoom.waiting) > 0
	if outputIsFull {
		return true
	}
	hasIdleCalls := len(s.calls.running) < s.cfg.Concurrency
	inputIsFull := s.policy.freeBytes() <= 0 || slices.ContainsFunc(s.quota.watched, s.commitFreesQuota)
	return hasIdleCalls && inputIsFull
}

// commitFreesQuota reports whether a partition is at its quota, and a commit would take records out of it.
func (s *Scheduler[R]) commitFreesQuota(p *partition[R]) bool {
	hasResultsPastGaps := s.commitsPastGaps(p) && p.gaps.hasResults
	return p.quota.isReached && (p.startsWithProcessed() || hasResultsPastGaps)
}
