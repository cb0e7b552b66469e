package scheduler

import (
	"cmp"
	"slices"
)

// Finished lists the records beyond a committed offset that are committed too. Its Ranges are never
// modified, so copies may share them.
//
// Suppose that offset 7 fails, and 8 to 20 have been processed. With [Config.FitsGaps], their output is
// committed with the offset 7 and the range from 8 to 21. Both are stored in the same transaction as
// the output, so the partition's next owner skips exactly the records that have output. A record is
// never committed before an earlier one with its key.
//
// A log can be truncated, and then gets new records at the same offsets. Those have a later leader
// epoch than any finished record. So the first record of a later epoch ends the ranges, as does a fetch
// that goes backward.
type Finished struct {
	// Ranges are sorted, and neither overlap nor touch. They may include offsets without a record.
	Ranges []Range
	// LeaderEpoch is the highest of the finished records.
	LeaderEpoch int32
}

// Range is the offsets from From up to but not including To.
type Range struct{ From, To int64 }

// Within returns the part of f from one offset up to another.
func (f Finished) Within(from, to int64) Finished {
	var ranges []Range
	for _, r := range f.Ranges {
		clipped := Range{max(r.From, from), min(r.To, to)}
		if clipped.From < clipped.To {
			ranges = append(ranges, clipped)
		}
	}
	if len(ranges) == 0 {
		return Finished{}
	}
	return Finished{ranges, f.LeaderEpoch}
}

func (f Finished) contains(offset int64) bool {
	i, _ := slices.BinarySearchFunc(f.Ranges, offset+1, func(r Range, end int64) int { return cmp.Compare(r.To, end) })
	return i < len(f.Ranges) && f.Ranges[i].From <= offset
}

// with returns the union of f and more.
func (f Finished) with(more Finished) Finished {
	if len(f.Ranges) == 0 {
		return more
	}
	all := slices.Concat(f.Ranges, more.Ranges)
	slices.SortFunc(all, func(a, b Range) int { return cmp.Compare(a.From, b.From) })
	merged := all[:1]
	for _, r := range all[1:] {
		if last := &merged[len(merged)-1]; r.From <= last.To {
			last.To = max(last.To, r.To)
		} else {
			merged = append(merged, r)
		}
	}
	return Finished{merged, max(f.LeaderEpoch, more.LeaderEpoch)}
}
