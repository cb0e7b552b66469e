package spans_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/txn/spans"
)

func span(topic string, partition int32, first, last, records int64) spans.Span {
	return spans.Span{Topic: topic, TopicID: [16]byte{15: topic[0]}, Partition: partition, Extent: spans.Extent{First: first, Last: last, Records: records}}
}

func TestExtentTakesBatchesInAnyOrder(t *testing.T) {
	var e spans.Extent
	e.Add(20, 5)
	e.Add(7, 3)
	require.Equal(t, spans.Extent{First: 7, Last: 24, Records: 8}, e)
	require.True(t, e.IsKnown())
	e.Add(-1, 2)
	e.Add(30, 1)
	require.False(t, e.IsKnown(), "a broker has not reported an offset")
}

func TestTextGrowsByAboutADozenBytesForAPartition(t *testing.T) {
	var all []spans.Span
	for p := range int32(100) {
		all = append(all, span("orders", p, 50_000_000, 50_003_000, 2000))
	}
	require.Less(t, len(spans.Format(all)), 14*len(all))
}

func TestParseRejectsDamage(t *testing.T) {
	a := span("a", 0, 5, 9, 3)
	whole := spans.Format([]spans.Span{a, span("a", 1, 0, 0, 1)})
	for name, text := range map[string]string{
		"a repeated partition":      spans.Format([]spans.Span{a, a}),
		"no records":                spans.Format([]spans.Span{span("a", 0, 5, 9, 0)}),
		"more records than offsets": spans.Format([]spans.Span{span("a", 0, 5, 9, 6)}),
		"a negative offset":         spans.Format([]spans.Span{span("a", 0, -1, 9, 3)}),
		"another count":             spans.Format([]spans.Span{span("a", 0, 5, 8, 2)})[:31] + spans.Format([]spans.Span{a})[31:],
		"a line break":              whole[:4] + "\n" + whole[4:],
	} {
		_, err := spans.Parse(text)
		require.Error(t, err, name)
	}
	for n := range len(whole) {
		_, err := spans.Parse(whole[:n])
		require.Error(t, err, "the first %d bytes", n)
	}
}

func FuzzParse(f *testing.F) {
	f.Add(spans.Format([]spans.Span{span("b", 3, 1<<40, 1<<40+9, 4), span("a", 1, 0, 0, 1), span("a", 0, 5, 9, 3)}))
	f.Fuzz(func(t *testing.T, text string) {
		if all, err := spans.Parse(text); err == nil {
			require.Equal(t, text, spans.Format(all))
		}
	})
}
