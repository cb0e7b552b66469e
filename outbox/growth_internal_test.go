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
	const (
		usual, most = 5000, 20_000 // the default limits, in rows
		batchBytes  = 16 << 20     // the default of BatchBytes

		// The relay reads ahead only during a batch of up to a quarter of batchBytes. If a usual batch is that
		// small, a grown one may fill 95% of the quarter.
		readAheadRoom = batchBytes / 4 * 95 / 100
		// Any batch may fill 80% of batchBytes, where each row counts as one byte more than its size.
		batchRoom = batchBytes * 80 / 100
	)
	for name, c := range map[string]struct {
		opts    []RelayOpt
		rowSize int
		took    time.Duration
		want    int
	}{
		"fast": {nil, 100, fastBatch, most},
		// A batch may take half a second, or a quarter of Timeout if that is less.
		"slower":        {nil, 100, grownBatchTime / 2, 2 * usual},
		"slow":          {nil, 100, 2 * grownBatchTime, usual},
		"short timeout": {[]RelayOpt{Timeout(time.Second)}, 100, time.Second / 4, usual},
		"explicit size": {[]RelayOpt{BatchSize(usual)}, 100, fastBatch, usual},
		// A usual batch has 2.5 MB, which is within the quarter.
		"read ahead": {nil, 500, fastBatch, readAheadRoom / 500},
		// A usual batch has 5 MB, so growth has no read-ahead to preserve.
		"never read ahead": {nil, 999, fastBatch, batchRoom / (999 + 1)},
		// Even a usual batch, of 50 MB, is too large.
		"large rows": {nil, 9999, fastBatch, batchRoom / (9999 + 1)},
	} {
		s := sizerWith(t, c.opts...)
		require.Equal(t, usual, s.next(), name)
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
