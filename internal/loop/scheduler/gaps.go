package scheduler

import (
	"errors"
	"fmt"
	"math"
	"slices"
)

// gaps tracks what a partition has committed out of order, and whether it can commit more: see [Finished].
type gaps struct {
	finished    Finished // the ranges that are committed
	cutAt       int64    // where the ranges of the commit in progress end, because of a truncation since it began
	truncatedAt uint64   // the seq of the last fetch that went backward
	hasResults  bool     // the partition has processed records that the next commit must consider
	isFull      bool     // its processed records are held until the gaps before them close
	overflows   bool     // they are held because their ranges would not fit, and that was reported
}

func (g *gaps) setFinished(f Finished) { g.finished = f }

func (g *gaps) noteResult() { g.hasResults = true }

func (g *gaps) noteFull() { g.isFull = true }

func (g *gaps) setOverflows(overflows bool) { g.overflows = overflows }

// noteTaken records how much of a partition a commit takes. allProcessed counts the partition's processed records,
// candidates those of them that the order of keys and the tags allow in the commit, and taken those that also fit.
func (g *gaps) noteTaken(taken, candidates, allProcessed int) {
	isOutOfRoom := taken < candidates // the ranges of the other candidates do not fit in the offset's metadata
	areAllHeld := taken == 0 && allProcessed > 0
	g.isFull = isOutOfRoom || areAllHeld
	g.hasResults = taken > 0 && taken < allProcessed
}

// beginCommit begins to watch for truncations that the ranges of a new commit do not know of.
func (g *gaps) beginCommit() { g.cutAt = math.MaxInt64 }

// noteCommitted stores the ranges of a commit that has succeeded, except for what was truncated meanwhile.
func (g *gaps) noteCommitted(f Finished) { g.finished = f.Within(0, g.cutAt) }

// noteTruncation records a fetch that has gone back to an offset.
func (g *gaps) noteTruncation(offset int64, seq uint64) {
	g.truncatedAt = seq
	g.cut(offset)
}

// noteLeaderEpoch ends the ranges at a fetched record, if its epoch is later than that of any finished record.
func (g *gaps) noteLeaderEpoch(offset int64, epoch int32) {
	if len(g.finished.Ranges) > 0 && epoch > g.finished.LeaderEpoch {
		g.cut(offset)
	}
}

// cut ends the ranges at an offset, because the log has other records from there on.
func (g *gaps) cut(at int64) {
	g.cutAt = min(g.cutAt, at)
	if n := len(g.finished.Ranges); n > 0 && g.finished.Ranges[n-1].To > at {
		g.finished = g.finished.Within(0, at)
	}
}

// isFinished reports whether the record at an offset is committed already.
func (g *gaps) isFinished(offset int64) bool {
	return len(g.finished.Ranges) > 0 && g.finished.contains(offset)
}

// commitsPastGaps reports whether a commit may take processed records of p that follow an unfinished one.
func (s *Scheduler[R]) commitsPastGaps(p *partition[R]) bool {
	return s.cfg.FitsGaps != nil && !p.gaps.isFull && !p.isOutOfOrder()
}

// isOutOfOrder reports whether p still has records from before a truncation, so that its offsets may not be in order.
func (p *partition[R]) isOutOfOrder() bool { return p.head != nil && p.head.seq < p.gaps.truncatedAt }

// noteTruncation detects a batch that begins before the end of the last one. Call it before the batch enters the buffer.
func (s *Scheduler[R]) noteTruncation(p *partition[R], b Batch[R]) {
	first := b.Next.Offset
	if len(b.Records) > 0 {
		first = b.Records[0].Offset
	}
	if first < p.next.Offset {
		p.gaps.noteTruncation(first, s.clock.nextSeq())
	}
}

// takePastGaps is takePrefixes for a member that commits past gaps.
func (s *Scheduler[R]) takePastGaps() (calls []*Call[R]) {
	// The calls with a tag go first, as in takePrefixes.
	for _, p := range s.partitions {
		if !p.gaps.hasResults {
			continue
		}
		var tried []*retry[R]
		for r := p.head; r != nil; r = r.next {
			isTaggedResult := r.state == processed && r.call.hasTag()
			if !isTaggedResult || slices.Contains(tried, r.call.tag) {
				continue
			}
			calls = s.appendCommittable(nil, p, r.call.tag)
			if len(calls) > 0 {
				s.commitNow()
				return calls
			}
			tried = append(tried, r.call.tag)
		}
	}
	for _, p := range s.partitions {
		if p.gaps.hasResults {
			calls = s.appendCommittable(calls, p, nil)
		}
	}
	return calls
}

// appendCommittable appends as many of p's processed calls with the given tag as can be committed.
func (s *Scheduler[R]) appendCommittable(calls []*Call[R], p *partition[R], tag *retry[R]) []*Call[R] {
	candidates, prefix, allProcessed := p.commitCandidates(tag)
	n := len(candidates)
	// The prefix needs no range, so it always fits. Halve the rest until its ranges fit too.
	for n > prefix && !s.fitsPastGaps(p, candidates[:n]) {
		n = (prefix + n) / 2
	}
	if tag == nil {
		s.setOverflows(p, n < len(candidates) && !p.isOutOfOrder())
		p.gaps.noteTaken(n, len(candidates), allProcessed)
	}
	if p.gaps.hasResults && n > 0 {
		s.pending.setCommitAt(s.clock.now)
	}
	for _, r := range candidates[:n] {
		calls = append(calls, r.call)
	}
	return calls
}

// commitCandidates returns p's processed records whose calls have the given tag, except those behind a record of the same
// key with another tag. The first prefix of them follow no gap. allProcessed counts the processed records with any tag.
func (p *partition[R]) commitCandidates(tag *retry[R]) (candidates []*Record[R], prefix, allProcessed int) {
	heldKeys := make(map[*chain]bool)
	for r, i := p.head, 0; r != nil; r, i = r.next, i+1 {
		if r.state != processed {
			continue
		}
		allProcessed++
		isKeyHeld := r.chain != nil && heldKeys[r.chain]
		if r.call.tag != tag || isKeyHeld {
			heldKeys[r.chain] = true
			continue
		}
		candidates = append(candidates, r)
		if i == prefix {
			prefix++
		}
	}
	return candidates, prefix, allProcessed
}

// fitsPastGaps reports whether the source could store p's progress if a commit took recs, which are
// processed records in the order of p's list.
func (s *Scheduler[R]) fitsPastGaps(p *partition[R], recs []*Record[R]) bool {
	if len(recs) == 1 && s.followsNoRecord(recs[0]) {
		return true
	}
	if p.isOutOfOrder() {
		return false
	}
	last := recs[len(recs)-1]
	return s.cfg.FitsGaps(p.progressPastGaps(last, recs))
}

// progressPastGaps returns the offset and ranges to store for a commit whose last record is last. The commit has the
// records in the state committing, and the proposed ones, which must be in the order of p's list.
// A range reaches from gap to gap, so that markers and compacted offsets do not divide it.
func (p *partition[R]) progressPastGaps(last *Record[R], proposed []*Record[R]) Offset {
	o := Offset{Partition: p.id, Position: p.next}
	added := Finished{LeaderEpoch: -1}
	var gap *Record[R] // the latest record that the commit leaves out
	for r := p.head; r != nil && (gap == nil || r.seq <= last.seq); r = r.next {
		isProposed := r.isFirstOf(proposed)
		if isProposed {
			proposed = proposed[1:]
		}
		isGap := r.state != committing && !isProposed
		isBeforeGap := r.next != nil && r.next.state != committing && !r.next.isFirstOf(proposed)
		switch {
		case isGap:
			if gap == nil {
				// The record before it may be gone. With an older epoch than that record's, the next owner
				// would see a truncation.
				o.Position = Position{r.Offset, r.LeaderEpoch}
			}
			gap = r
		case gap == nil: // the offset itself covers r
		case r.next == nil:
			added = Finished{append(added.Ranges, Range{gap.Offset + 1, p.next.Offset}), r.LeaderEpoch}
		case isBeforeGap:
			added = Finished{append(added.Ranges, Range{gap.Offset + 1, r.next.Offset}), r.LeaderEpoch}
		}
	}
	o.Finished = p.gaps.finished.with(added).Within(o.Position.Offset, math.MaxInt64)
	return o
}

func (r *Record[R]) isFirstOf(recs []*Record[R]) bool { return len(recs) > 0 && recs[0] == r }

const opGaps = "close gaps"

var (
	errOverflow = errors.New("later results wait for this record, because the partition's gaps fill the brokers' offset.metadata.max.bytes: " +
		"fix or reject the records in the gaps, or raise that setting")
	errStranded = errors.New("the partition is released before this record has finished, so its next owner will repeat later calls that have succeeded")
)

// setOverflows records whether p's ranges would not fit, and reports a failure when that begins.
func (s *Scheduler[R]) setOverflows(p *partition[R], overflows bool) {
	// Gaps that wait on purpose are no failure.
	overflows = overflows && (p.hasFailures() || !p.oldestGap().isPostponed())
	if overflows && !p.gaps.overflows {
		s.report(Failure{Op: opGaps, Err: s.overflowErr(p)})
	}
	p.gaps.setOverflows(overflows)
}

func (s *Scheduler[R]) overflowErr(p *partition[R]) error {
	return s.cfg.describe(p.oldestGap().Value, errOverflow)
}

// oldestGap returns p's first record that is not processed, or its last if all are. p must have records.
func (p *partition[R]) oldestGap() *Record[R] {
	gap := p.head
	for gap.next != nil && gap.isProcessed() {
		gap = gap.next
	}
	return gap
}

// reportStranded reports the results that a drain has left behind a gap.
func (s *Scheduler[R]) reportStranded(partitions []*partition[R]) {
	err := errStranded
	if s.cfg.FitsGaps == nil {
		err = fmt.Errorf("%w; CommitPastGaps avoids that", err)
	}
	s.tidy()
	for _, p := range partitions {
		stranded := 0
		for r := p.head; r != nil; r = r.next {
			if r.state == processed {
				stranded++
			}
		}
		if stranded > 0 && !p.head.isPostponed() {
			s.report(Failure{Op: opGaps, Records: stranded, Err: s.cfg.describe(p.head.Value, err)})
		}
	}
}
