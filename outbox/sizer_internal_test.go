package outbox

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func sizerWith(t *testing.T, opts ...RelayOpt) sizer {
	cfg, err := readRelayOpts(opts)
	require.NoError(t, err)
	return newSizer(cfg)
}

func TestBatchFollowsTheShareOfRejectedRows(t *testing.T) {
	s := sizerWith(t, BatchSize(5000))
	s.aborted()
	var sizes []int
	for _, rejected := range []int{50, 500, 1, 0, 0, 0, 0, 0, 0, 0} {
		rows := s.next()
		sizes = append(sizes, rows)
		if s.sent(rows, true); rejected > 0 {
			s.rejected(rejected, rows)
		}
	}
	require.Equal(t, []int{500, 500, 50, 100, 200, 400, 800, 1600, 3200, 5000}, sizes)
}

func TestBatchesAreSiftedOnlyAfterARejection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := sizerWith(t, BatchSize(100))
		s.sent(100, true)
		require.False(t, s.shouldSift())
		s.aborted()
		s.sent(100, true)
		require.True(t, s.shouldSift())
		time.Sleep(siftFor) // the bubble's clock
		require.False(t, s.shouldSift())
	})
}

func TestTimeoutHalvesTheBatchUntilOneIsFast(t *testing.T) {
	s := sizerWith(t, BatchSize(100))
	var sizes []int
	for range 7 {
		s.shrink(s.next())
		sizes = append(sizes, s.next())
	}
	s.sent(1, false)
	for range 9 {
		sizes = append(sizes, s.next())
		s.sent(s.next(), true)
	}
	require.Equal(t, []int{50, 25, 12, 6, 3, 1, 1, 1, 2, 4, 8, 16, 32, 64, 100, 100}, sizes)
}

func TestBatchFollowsTheSizeOfRows(t *testing.T) {
	s := sizerWith(t, BatchSize(100), BatchBytes(10_000))
	for _, step := range []struct{ rows, bytes, want int }{{10, 9990, 8}, {0, 0, 8}, {1, 1 << 30, 1}, {1, 0, 100}} {
		s.selected(step.rows, step.bytes)
		require.Equal(t, step.want, s.next(), "%+v", step)
	}
}
