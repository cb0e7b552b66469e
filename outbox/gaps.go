package outbox

import (
	"cmp"
	"slices"
)

// gaps are the IDs that had no row when the floor passed them. Each belongs to a transaction that is still
// open or was rolled back, or to a row that another relay has sent.
type gaps struct {
	list []gap // ascending and disjoint
	// pageEnds holds the IDs of every pageRows-th waiting row, ascending. Gaps are never joined across one, which
	// bounds the statement that checks them.
	pageEnds []int64
	// waitingInPage counts the waiting rows since the last of pageEnds was added.
	waitingInPage int
}

// gap is a range of IDs at which a row may yet commit.
type gap struct {
	idRange
	isJoined bool // the range spans several gaps, and the rows that wait between them
}

// maxGaps is how many gaps there may be before the older ones are joined.
const maxGaps = 1024

func (g *gaps) contains(id int64) bool {
	i, _ := slices.BinarySearchFunc(g.list, id, func(p gap, id int64) int { return cmp.Compare(p.last, id) })
	return i < len(g.list) && g.list[i].contains(id)
}

// add appends a gap, which must be above all others.
func (g *gaps) add(r idRange) { g.list = append(g.list, gap{idRange: r}) }

// appendPart appends the part of p that lies between the IDs first and last, inclusive, unless that is empty.
func appendPart(list []gap, p gap, first, last int64) []gap {
	p.first = max(p.first, first)
	p.last = min(p.last, last)
	if p.first > p.last {
		return list
	}
	return append(list, p)
}

// below returns a copy of the gaps, cut off below an ID.
func (g *gaps) below(id int64) (list []gap) {
	for _, p := range g.list {
		list = appendPart(list, p, lowestID, id-1)
	}
	return list
}

// close removes the IDs of a range from the gaps. The range may be empty.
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

// fill removes the IDs of rows from the gaps. The rows must be in ascending order. If that leaves more than maxGaps,
// fill joins the older ones.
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
				g.countWaiting(r)
			}
		}
		rest = appendPart(rest, p, lowestID, highestID)
	}
	g.list = rest
	if len(rest) > maxGaps {
		old := len(rest) - maxGaps/2
		g.list = append(g.join(rest[:old]), rest[old:]...)
	}
}

// countWaiting counts r if it waits, and ends a page at every pageRows-th such row.
func (g *gaps) countWaiting(r head) {
	if !r.waits {
		return
	}
	g.waitingInPage++
	if g.waitingInPage == pageRows {
		g.pageEnds = slices.Insert(g.pageEnds, g.pageOf(r.id), r.id)
		g.waitingInPage = 0
	}
}

// pageOf returns the number of the page that has an ID: see pageEnds.
func (g *gaps) pageOf(id int64) int {
	i, _ := slices.BinarySearch(g.pageEnds, id)
	return i
}

// join merges the gaps of an ascending list that lie in the same page.
func (g *gaps) join(list []gap) (joined []gap) {
	for _, p := range list {
		last := len(joined) - 1
		if last >= 0 && g.pageOf(joined[last].first) == g.pageOf(p.last) {
			joined[last] = gap{idRange: joined[last].span(p.idRange), isJoined: true}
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
		exceedsLookups := p.last-p.first >= int64(maxLookups-len(ids))
		if p.isJoined || exceedsLookups {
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
