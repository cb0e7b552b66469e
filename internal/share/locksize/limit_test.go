package locksize_test

import (
	"cmp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/share/locksize"
)

// roundOf returns a round in which the member and the others have locked that many records.
func roundOf(own, others int64) locksize.Round {
	var w locksize.Window
	w.Note(0, own)
	return w.Note(own+others, 2*own+others)
}

func sizesOf(bytes ...int64) (s locksize.Sizes) {
	for _, b := range bytes {
		s.Note(10, 10*b)
	}
	return s
}

func TestPerBroker(t *testing.T) {
	const plenty = 64 << 20
	alone := roundOf(100, 0)
	for name, tc := range map[string]struct {
		records, brokers, most int
		sizes                  locksize.Sizes
		round                  locksize.Round
		want                   int
	}{
		"slow":                       {records: 200, brokers: 3, round: alone, want: 200},
		"quick":                      {records: 10_000, brokers: 3, round: alone, want: 1500},
		"a lower maximum":            {records: 10_000, brokers: 3, most: 50, round: alone, want: 50},
		"a higher maximum":           {records: 10_000, brokers: 3, most: 5000, round: alone, want: 5000},
		"many brokers":               {records: 200, brokers: 30, round: alone, want: 20},
		"more brokers than records":  {records: 1, brokers: 30, round: alone, want: 1},
		"one of ten":                 {records: 200, brokers: 1, round: roundOf(100, 900), want: 150},
		"back after a long time":     {records: 200, brokers: 1, round: roundOf(1, 1e9), want: 25},
		"quick, after a long time":   {records: 10_000, brokers: 1, round: roundOf(1, 1e9), want: 250},
		"large records":              {records: 10_000, brokers: 4, sizes: sizesOf(400, 1<<20), round: alone, want: 16},
		"large records a moment ago": {records: 10_000, brokers: 4, sizes: sizesOf(1<<20, 0), round: alone, want: 32},
		"a record above the limit":   {records: 10_000, brokers: 1, sizes: sizesOf(2 * plenty), round: alone, want: 1},
	} {
		t.Run(name, func(t *testing.T) {
			brokers := locksize.Brokers{Count: tc.brokers, Most: cmp.Or(tc.most, locksize.PerFetch), Sizes: tc.sizes}
			require.Equal(t, tc.want, locksize.Limit{Records: tc.records, Bytes: plenty}.PerBroker(brokers, tc.round))
		})
	}
}

func TestWholeBatchesOnlyIfTheMemberCanAffordThem(t *testing.T) {
	alone, crowded := roundOf(1500, 0), roundOf(375, 1125)
	for name, tc := range map[string]struct {
		records, batch int
		recordSize     int64
		round          locksize.Round
		want           bool
	}{
		"quick":                  {10_000, 5000, 400, alone, true},
		"the first fetch":        {1, 0, 0, locksize.Round{}, false},
		"slow":                   {200, 10, 400, alone, false},
		"large records":          {10_000, 5000, 20_000, alone, false},
		"crowded, small batches": {10_000, 100, 400, crowded, true},
		"crowded, large batches": {10_000, 1000, 400, crowded, false},
	} {
		brokers := locksize.Brokers{Count: 1, Most: locksize.PerFetch, Sizes: sizesOf(tc.recordSize)}
		limit := locksize.Limit{Records: tc.records, Bytes: 64 << 20}
		require.Equal(t, tc.want, limit.AllowsWholeBatches(brokers, tc.round, tc.batch), name)
	}
}

func TestOnlyOtherMembersMakeACrowd(t *testing.T) {
	var w locksize.Window
	require.InDelta(t, 1, w.Note(5000, 5001).Share(), 0, "the offsets before the first fetch say nothing")
	const quick, slow = locksize.Soon / 2, locksize.Soon
	require.True(t, roundOf(1500, 3).MayFillWindow(quick))
	require.False(t, roundOf(1500, 3).MayFillWindow(slow), "a trickle")
	require.False(t, roundOf(1500, 3).ShowsCrowd(quick, true), "transaction markers")
	require.False(t, roundOf(100, 300).ShowsCrowd(quick, false), "the window has room")
	require.True(t, roundOf(100, 300).ShowsCrowd(quick, true), "a backlog is beginning")
	require.True(t, roundOf(375, 1125).ShowsCrowd(quick, false))
	require.False(t, roundOf(375, 1125).ShowsCrowd(slow, false), "the member was idle")
}
