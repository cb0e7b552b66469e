package member

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// CompareRecords orders records by topic, partition and offset.
func CompareRecords(a, b *kgo.Record) int {
	return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition), cmp.Compare(a.Offset, b.Offset))
}

// PartitionOffsets names some records of one partition.
type PartitionOffsets struct {
	Topic     string
	Partition int32
	offsets   []int64 // in ascending order
}

// OffsetsByPartition groups the offsets of records, in the order of [CompareRecords].
func OffsetsByPartition(recs []*kgo.Record) []PartitionOffsets {
	var all []PartitionOffsets
	var current *PartitionOffsets
	for _, r := range slices.SortedFunc(slices.Values(recs), CompareRecords) {
		isSamePartition := current != nil && current.Topic == r.Topic && current.Partition == r.Partition
		if !isSamePartition {
			all = append(all, PartitionOffsets{Topic: r.Topic, Partition: r.Partition})
			current = &all[len(all)-1]
		}
		current.offsets = append(current.offsets, r.Offset)
	}
	return all
}

// Ranges returns every offset, as in "3,7-9".
func (p PartitionOffsets) Ranges() string {
	offsets := p.offsets
	var text []byte
	for i, offset := range offsets {
		continuesRange := i > 0 && offsets[i-1] == offset-1
		endsRange := i == len(offsets)-1 || offsets[i+1] != offset+1
		switch {
		case continuesRange && !endsRange:
			continue
		case continuesRange:
			text = append(text, '-')
		case i > 0:
			text = append(text, ',')
		}
		text = strconv.AppendInt(text, offset, 10)
	}
	return string(text)
}

// listOffsets returns a text with the partitions and offsets of records, so that a user can read them again. It omits
// none, however many there are, because nothing else leads back to a record that a share group has dropped.
func listOffsets(recs []*kgo.Record) string {
	partitions := OffsetsByPartition(recs)
	texts := make([]string, 0, len(partitions))
	for _, p := range partitions {
		noun := "offsets"
		if len(p.offsets) == 1 {
			noun = "offset"
		}
		texts = append(texts, fmt.Sprintf("%s %s of partition %d of topic %q", noun, p.Ranges(), p.Partition, p.Topic))
	}
	return strings.Join(texts, "; ")
}
