package scheduler

import (
	"slices"
	"time"
)

// spacing keeps the commits that write a table apart (rule 15).
//
// Each such commit leaves a marker in the changelog, which compaction keeps for at least a day, and which every restore
// reads. A member that commits whenever it is idle leaves one for nearly each record: ten keys at 200 records a second
// make a restore read a gigabyte.
//
// The wait must only cost latency. So a commit does not wait if it writes no value, if the last one that did is long
// enough ago, during a drain, if the buffer is full, or if a retry or a dead letter needs the next transaction.
type spacing[R comparable] struct {
	lastAt   time.Time // when a transaction last took calls with table writes
	waiting  int       // how many processed calls have table writes that no transaction has taken
	isWaived bool      // the next commit does not wait
}

// add counts a processed call that has written to the table.
func (sp *spacing[R]) add(c *Call[R]) {
	c.hasTableWrites = true
	sp.waiting++
}

// remove stops counting a call, if it was counted.
func (sp *spacing[R]) remove(c *Call[R]) {
	if c.hasTableWrites {
		c.hasTableWrites = false
		sp.waiting--
	}
}

// take notes that a transaction begins to write some calls.
func (sp *spacing[R]) take(calls []*Call[R], now time.Time) {
	if sp.waiting == 0 {
		return
	}
	before := sp.waiting
	for _, c := range calls {
		sp.remove(c)
	}
	if sp.waiting < before {
		sp.lastAt = now
	}
}

func (sp *spacing[R]) waive()     { sp.isWaived = true }
func (sp *spacing[R]) endWaiver() { sp.isWaived = false }

// spacingAllowsCommit reports whether a commit may begin now. If not, it arranges for a Tick when one may.
func (s *Scheduler[R]) spacingAllowsCommit() bool {
	sp := &s.spacing
	writesNothing := sp.waiting == 0
	return writesNothing || sp.isWaived || s.clock.hasCome(sp.lastAt.Add(s.cfg.TableSpacing)) || s.waitsForBuffer()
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
