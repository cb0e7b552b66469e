package claimlog

import "slices"

// Range is a range of offsets, First and Last included.
type Range struct{ First, Last int64 }

// Ranges is a set of offsets: ranges in ascending order, with a gap between any two.
type Ranges []Range

// Add adds the offsets of r.
func (rs *Ranges) Add(r Range) {
	// The ranges from i to j overlap or adjoin r.
	i, _ := slices.BinarySearchFunc(*rs, r, func(have, r Range) int {
		if gapBetween(have, r) {
			return -1
		}
		return 1
	})
	j := i
	for ; j < len(*rs) && !gapBetween(r, (*rs)[j]); j++ {
		r.First = min(r.First, (*rs)[j].First)
		r.Last = max(r.Last, (*rs)[j].Last)
	}
	*rs = slices.Replace(*rs, i, j, r)
}

// gapBetween reports whether an offset lies after a and before b. The first comparison keeps the
// second from overflowing.
func gapBetween(a, b Range) bool { return a.Last < b.First && a.Last+1 < b.First }

// Has reports whether an offset is in the set.
func (rs Ranges) Has(offset int64) bool {
	_, found := slices.BinarySearchFunc(rs, offset, func(r Range, offset int64) int {
		switch {
		case r.Last < offset:
			return -1
		case r.First > offset:
			return 1
		}
		return 0
	})
	return found
}

// Common returns the offsets that are in both sets.
func (rs Ranges) Common(other Ranges) (both Ranges) {
	for i, j := 0, 0; i < len(rs) && j < len(other); {
		a, b := rs[i], other[j]
		first := max(a.First, b.First)
		last := min(a.Last, b.Last)
		if first <= last {
			both = append(both, Range{first, last})
		}
		if a.Last < b.Last {
			i++
		} else {
			j++
		}
	}
	return both
}

// Without returns the offsets that are not in other.
func (rs Ranges) Without(other Ranges) (left Ranges) {
	j := 0
	for _, r := range rs {
		for j < len(other) && other[j].Last < r.First {
			j++
		}
		isCovered := false
		for _, o := range other[j:] {
			if o.First > r.Last {
				break
			}
			if o.First > r.First {
				left = append(left, Range{r.First, o.First - 1})
			}
			if o.Last >= r.Last {
				isCovered = true
				break
			}
			r.First = o.Last + 1
		}
		if !isCovered {
			left = append(left, r)
		}
	}
	return left
}

// dropBelow removes the offsets below floor.
func (rs *Ranges) dropBelow(floor int64) {
	retained := (*rs)[:0]
	for _, r := range *rs {
		if r.Last >= floor {
			retained = append(retained, Range{max(r.First, floor), r.Last})
		}
	}
	*rs = retained
}
