package outbox

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

const fastBatch = 50 * time.Millisecond

// sendFullBatch returns the size of the batch after it.
func sendFullBatch(s *sizer, rowSize int, took time.Duration) int {
	rows := s.next()
	s.selected(rows, rows*rowSize)
	s.sent(rows, true)
	s.growth.finished(rows, took, true)
	return s.next()
}

func TestBatchGrowsAsFarAsTimeAndBytesAllow(t *testing.T) {
	for name, c := range map[string]struct {
		opts    []RelayOpt
		rowSize int
		took    time.Duration
		want    int
	}{
		"fast":             {nil, 100, fastBatch, 20_000},
		"slower":           {nil, 100, 250 * time.Millisecond, 10_000},
		"slow":             {nil, 100, time.Second, 5000},
		"short timeout":    {[]RelayOpt{Timeout(time.Second)}, 100, 250 * time.Millisecond, 5000},
		"explicit size":    {[]RelayOpt{BatchSize(5000)}, 100, fastBatch, 5000},
		"read ahead":       {nil, 500, fastBatch, 7969},
		"never read ahead": {nil, 999, fastBatch, 13_421},
		"large rows":       {nil, 9999, fastBatch, 1342},
	} {
		s := sizerWith(t, c.opts...)
		require.Equal(t, 5000, s.next(), name)
		require.Equal(t, c.want, sendFullBatch(&s, c.rowSize, c.took), name)
	}
}

func TestGrowthCostsNoRowSizeItsReadAhead(t *testing.T) {
	for rowSize := 1; rowSize < 5000; rowSize++ {
		fixed, growing := sizerWith(t, BatchSize(5000)), sizerWith(t)
		usual, grown := sendFullBatch(&fixed, rowSize, fastBatch), sendFullBatch(&growing, rowSize, fastBatch)
		room := readAheadBytes(fixed.maxBytes)
		require.GreaterOrEqual(t, grown, usual, rowSize)
		require.LessOrEqual(t, grown*rowSize, fixed.maxBytes, rowSize)
		require.Equal(t, usual*rowSize <= room, grown*rowSize <= room, rowSize)
	}
}

func TestGrowthEndsWithTheBacklog(t *testing.T) {
	s := sizerWith(t)
	sendFullBatch(&s, 100, fastBatch)
	s.growth.finished(19_000, fastBatch, false)
	require.Equal(t, 5000, s.next())
}

func TestOnlyTheFailureOfAGrownBatchPausesGrowth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := sizerWith(t)
		s.growth.failed(5000)
		require.Equal(t, 20_000, sendFullBatch(&s, 100, fastBatch))
		s.growth.failed(20_000)
		require.Equal(t, 5000, sendFullBatch(&s, 100, fastBatch))
		time.Sleep(growthPause) // the bubble's clock
		require.Equal(t, 20_000, sendFullBatch(&s, 100, fastBatch))
	})
}
