package abortstall

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSearchFindsTheStartOffsetWhateverIsLikely(t *testing.T) {
	for _, start := range []int64{0, 1, 2, 3, 7, 8, 2000, 1 << 40} {
		for _, likely := range []int64{0, 1, 8, 2000, 1 << 41} {
			s := search{likely: likely, step: 1}
			requests := 1
			for !s.isOver(s.next() < start) {
				requests++
			}
			require.Equal(t, start, s.passed, "likely %d", likely)
			if likely == start {
				require.LessOrEqual(t, requests, 2)
			}
		}
	}
}
