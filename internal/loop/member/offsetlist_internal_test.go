package member

import (
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
)

func recordsAt(topic string, partition int32, offsets ...int64) []*kgo.Record {
	recs := make([]*kgo.Record, len(offsets))
	for i, offset := range offsets {
		recs[i] = &kgo.Record{Topic: topic, Partition: partition, Offset: offset}
	}
	return recs
}

func TestOffsetListNamesEveryScatteredRecord(t *testing.T) {
	var offsets []int64
	var want []string
	for offset := int64(0); offset < 2000; offset += 2 {
		offsets = append(offsets, offset)
		want = append(want, strconv.FormatInt(offset, 10))
	}
	require.Equal(t, "offsets "+strings.Join(want, ",")+` of partition 0 of topic "a"`, listOffsets(recordsAt("a", 0, offsets...)))
}

func TestOffsetListMergesRangesOnlyWithinAPartition(t *testing.T) {
	recs := slices.Concat(recordsAt("b", 1, 11, 12), recordsAt("a", 1, 10), recordsAt("a", 0, 9, 3, 7, 8))
	want := `offsets 3,7-9 of partition 0 of topic "a"; offset 10 of partition 1 of topic "a"; offsets 11-12 of partition 1 of topic "b"`
	require.Equal(t, want, listOffsets(recs))
}
