package claimlog_test

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/ktxn/ktxn/internal/share/claimlog"
)

// Ranges behave as the bits of a number do, also at both ends of int64.
func TestRangesAreSetsOfOffsets(t *testing.T) {
	const width = 16
	for _, base := range []int64{0, math.MinInt64, math.MaxInt64 - width + 1} {
		rangesOf := func(set uint) (rs claimlog.Ranges) {
			for i := range int64(width) {
				switch {
				case set&(1<<i) == 0:
				case set<<1&(1<<i) != 0:
					rs[len(rs)-1].Last++
				default:
					rs = append(rs, claimlog.Range{First: base + i, Last: base + i})
				}
			}
			return rs
		}
		rapid.Check(t, func(t *rapid.T) {
			var rs claimlog.Ranges
			var set uint
			for range 5 {
				first := rapid.Int64Range(0, width-1).Draw(t, "first")
				last := rapid.Int64Range(first, width-1).Draw(t, "last")
				rs.Add(claimlog.Range{First: base + first, Last: base + last})
				set |= 2<<last - 1<<first
				require.Equal(t, rangesOf(set), rs)
			}
			for i := range int64(width) {
				require.Equal(t, set&(1<<i) != 0, rs.Has(base+i))
			}
			other := uint(rapid.Uint16().Draw(t, "other"))
			require.Equal(t, rangesOf(set&other), rs.Common(rangesOf(other)))
			require.Equal(t, rangesOf(set&^other), rs.Without(rangesOf(other)))
		})
	}
}
