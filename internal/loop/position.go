package loop

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/shareconsumer"
)

// StillLocked returns those of the records that are locked and not acknowledged. The
// consumer returns the others again, if the broker still delivers them.
func StillLocked(recs []*shareconsumer.Record) []*shareconsumer.Record {
	return slices.DeleteFunc(slices.Clone(recs), func(rec *shareconsumer.Record) bool { return !link.Held(rec) })
}

// AsRead returns records as they were read, with the same locks. A task that produces a
// record to another topic changes its topic, partition and offset.
func AsRead(recs []*shareconsumer.Record) []*shareconsumer.Record {
	return link.AsRead(recs).([]*shareconsumer.Record)
}

// ComparePositions orders records by topic, partition and offset.
func ComparePositions(a, b *shareconsumer.Record) int { return compareRecords(a.Record, b.Record) }

func compareRecords(a, b *kgo.Record) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
}

// maxOffsetRanges is how many ranges of offsets an error lists.
const maxOffsetRanges = 10

// listOffsets says where records are, so that they can be read again from there.
func listOffsets(recs []*shareconsumer.Record) string {
	recs = slices.SortedFunc(slices.Values(AsRead(recs)), ComparePositions)
	var ranges []string
	for i := 0; i < len(recs); {
		first, last := recs[i], recs[i]
		for i++; i < len(recs) && recs[i].Topic == last.Topic && recs[i].Partition == last.Partition && recs[i].Offset == last.Offset+1; i++ {
			last = recs[i]
		}
		if len(ranges) == maxOffsetRanges {
			return strings.Join(ranges, "; ") + "; and more"
		}
		offsets := fmt.Sprintf("offset %d", first.Offset)
		if last != first {
			offsets = fmt.Sprintf("offsets %d to %d", first.Offset, last.Offset)
		}
		ranges = append(ranges, fmt.Sprintf("%s of partition %d of topic %q", offsets, first.Partition, first.Topic))
	}
	return strings.Join(ranges, "; ")
}
