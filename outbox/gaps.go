package outbox

import (
	"cmp"
	"slices"
)

// gaps are the IDs that had no row when the floor passed them. Each belongs to a transaction that is still
// open or was rolled back, or to a row that another relay has sent.
type gaps struct {
	list []gap // ascending and disjoint
	// fences are the IDs of every pageRows-th waiting row, ascending. Gaps are never joined across one, which
	// bounds the statement that checks them.
	fences []int64
	passed int // waiting rows since the last fence
}

type gap struct {
	idRange
	isJoined bool // it spans several gaps, and the rows that wait between them
}

// maxGaps is how many there may be before the older half is joined.
const maxGaps = 1024

func (g *gaps) contains(id int64) bool {
	i, _ := slices.BinarySearchFunc(g.list, id, func(p gap, id int64) int { return cmp.Compare(p.last, id) })
	return i < len(g.list) && g.list[i].contains(id)
}

// add takes a range above all others.
func (g *gaps) add(r idRange) { g.list = append(g.list, gap{idRange: r}) }

// appendPart appends what p has of the IDs from first to last, if anything.
func appendPart(list []gap, p gap, first, last int64) []gap {
	if p.first, p.last = max(p.first, first), min(p.last, last); p.first > p.last {
		return list
	}
	return append(list, p)
}

func (g *gaps) below(id int64) (list []gap) {
	for _, p := range g.list {
		list = appendPart(list, p, lowestID, id-1)
	}
	return list
}

// close removes a range, which may be empty.
func (g *gaps) close(r idRange) {
	if r.first > r.last {
		return
	}
	rest := g.below(r.first)
	for _, p := range g.list {
		rest = appendPart(rest, p, r.last+1, highestID)
	}
	g.list = rest
}

// fill removes the IDs of rows, which are ascending.
func (g *gaps) fill(rows []head) {
	if len(rows) == 0 {
		return
	}
	var rest []gap
	for _, p := range g.list {
		for ; len(rows) > 0 && rows[0].id <= p.last; rows = rows[1:] {
			if r := rows[0]; r.id >= p.first {
				rest = appendPart(rest, p, lowestID, r.id-1)
				p.first = r.id + 1
				g.pass(r)
			}
		}
		rest = appendPart(rest, p, lowestID, highestID)
	}
	if g.list = rest; len(rest) > maxGaps {
		old := len(rest) - maxGaps/2
		g.list = append(g.join(rest[:old]), rest[old:]...)
	}
}

func (g *gaps) pass(r head) {
	if !r.waits {
		return
	}
	if g.passed++; g.passed == pageRows {
		g.fences, g.passed = slices.Insert(g.fences, g.pageOf(r.id), r.id), 0
	}
}

func (g *gaps) pageOf(id int64) int {
	i, _ := slices.BinarySearch(g.fences, id)
	return i
}

func (g *gaps) join(list []gap) (joined []gap) {
	for _, p := range list {
		if n := len(joined) - 1; n >= 0 && g.pageOf(joined[n].first) == g.pageOf(p.last) {
			joined[n] = gap{joined[n].span(p.idRange), true}
		} else {
			joined = append(joined, p)
		}
	}
	return joined
}

// checks divides the gaps below an ID into single IDs to look up, and a few ranges to scan. The latest get
// the lookups, because the deleted rows between them are the least likely to have been purged.
func (g *gaps) checks(below int64, maxLookups int) (ids []int64, ranges []gap) {
	for _, p := range slices.Backward(g.below(below)) {
		if p.isJoined || p.last-p.first >= int64(maxLookups-len(ids)) {
			ranges = append(ranges, p)
			continue
		}
		for id := p.first; id <= p.last; id++ {
			ids = append(ids, id)
		}
	}
	slices.Reverse(ranges)
	return ids, g.join(ranges)
}
