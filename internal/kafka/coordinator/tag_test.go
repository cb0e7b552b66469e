package coordinator_test

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

func TestWithoutTagRestoresOnlyWholeSeconds(t *testing.T) {
	for reported, want := range map[int32]int32{
		59_999: 60_000, 59_900: 60_000, 59_899: 59_899, 60_000: 60_000, 40_100: 40_100,
		950: 1000, 949: 949, 1480: 1480, 0: 0, -1: -1, math.MaxInt32: math.MaxInt32,
	} {
		require.Equal(t, want, coordinator.WithoutTag(reported), reported)
	}
}
