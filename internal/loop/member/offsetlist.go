package member

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// CompareRecords orders records by topic, partition and offset.
func CompareRecords(a, b *kgo.Record) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
}

// maxOffsetRanges is how many ranges of offsets an error lists.
const maxOffsetRanges = 10

// listOffsets returns a text with the partitions and offsets of records, so that a user can read them again.
func listOffsets(recs []*kgo.Record) string {
	rest := slices.SortedFunc(slices.Values(recs), CompareRecords)
	var ranges []string
	for len(rest) > 0 {
		if len(ranges) == maxOffsetRanges {
			return strings.Join(ranges, "; ") + "; and more"
		}
		n := 1
		for n < len(rest) && areConsecutive(rest[n-1], rest[n]) {
			n++
		}
		first, last := rest[0], rest[n-1]
		rest = rest[n:]
		offsets := fmt.Sprintf("offset %d", first.Offset)
		if last != first {
			offsets = fmt.Sprintf("offsets %d to %d", first.Offset, last.Offset)
		}
		ranges = append(ranges, fmt.Sprintf("%s of partition %d of topic %q", offsets, first.Partition, first.Topic))
	}
	return strings.Join(ranges, "; ")
}

// areConsecutive reports whether b has the offset after that of a, in the same partition.
func areConsecutive(a, b *kgo.Record) bool {
	return b.Topic == a.Topic && b.Partition == a.Partition && b.Offset == a.Offset+1
}
