package shareconsumer

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ackRange is one acknowledgement batch of a request: consecutive offsets of a partition that
// were acquired together and have the same status.
type ackRange struct {
	first, last int64
	status      kgo.AckStatus   // 0 marks a gap
	recs        []*lockedRecord // nil if the consumer has no records at these offsets
	round       int             // see Consumer.unresolved
	renewal     *renewal        // the Renew that waits for it, or nil
}

func (a ackRange) isRenewal() bool { return a.status == kgo.AckRenew }

// only returns the acknowledgement restricted to recs.
func (a ackRange) only(recs []*lockedRecord) []ackRange {
	ranges := ackRanges(recs)
	for i := range ranges {
		ranges[i].status, ranges[i].round, ranges[i].renewal = a.status, a.round, a.renewal
	}
	return ranges
}

// batch converts the range to a ShareAcknowledge batch. A ShareFetch batch has the same
// fields.
func (a ackRange) batch() kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch {
	b := kmsg.NewShareAcknowledgeRequestTopicPartitionAcknowledgementBatch()
	b.FirstOffset, b.LastOffset, b.AcknowledgeTypes = a.first, a.last, []int8{int8(a.status)}
	return b
}

// ackRanges merges the marks of a partition's records into ranges. Records whose locks expire
// at different times are not merged, because the leader may accept only some of them.
func ackRanges(recs []*lockedRecord) []ackRange {
	if !slices.IsSortedFunc(recs, byOffset) {
		slices.SortFunc(recs, byOffset)
	}
	var ranges []ackRange
	for i := 0; i < len(recs); {
		first := recs[i]
		j := i + 1
		for j < len(recs) && recs[j].offset == recs[j-1].offset+1 && recs[j].from == first.from &&
			recs[j].status == first.status && recs[j].round == first.round && recs[j].committed == first.committed && recs[j].deadline.Equal(first.deadline) {
			j++
		}
		ranges = append(ranges, ackRange{
			first: first.offset, last: recs[j-1].offset, status: first.status,
			recs: recs[i:j:j], round: first.round,
		})
		i = j
	}
	return ranges
}

func byOffset(a, b *lockedRecord) int { return cmp.Compare(a.offset, b.offset) }

// split partitions all into two new slices: the elements that match and those that do not.
func split[T any](all []T, is func(T) bool) (yes, no []T) {
	for _, one := range all {
		if is(one) {
			yes = append(yes, one)
		} else {
			no = append(no, one)
		}
	}
	return yes, no
}
