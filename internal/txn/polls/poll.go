package polls

import (
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
)

type partition = coordinator.Partition

// Offsets holds offsets by topic and partition, as kgo does.
type Offsets = map[string]map[int32]kgo.EpochOffset

// Membership is a consumer's place in its group. It changes with each rebalance.
type Membership struct {
	MemberID   string
	Generation int32
}

// Poll describes the records of one poll.
type Poll struct {
	Under Membership // the membership under which they were polled
	First Offsets    // the first record of each partition
	Next  Offsets    // the offset after the last record of each partition
}

// Positions are the offsets that a kgo client reads next.
type Positions struct {
	moved     Offsets // kgo's uncommitted offsets: the positions that differ from the committed ones
	committed Offsets // the offsets that the client has fetched or committed for the group
}

// PositionsOf returns the current positions of cl.
func PositionsOf(cl *kgo.Client) Positions {
	return Positions{moved: cl.UncommittedOffsets(), committed: cl.CommittedOffsets()}
}

// Of returns the position in a partition, and whether it differs from the offset that
// the group had committed when the partition was assigned. Without an assignment the
// position is -1.
func (p Positions) Of(topic string, part int32) (offset int64, moved bool) {
	if o, ok := p.moved[topic][part]; ok {
		return o.Offset, true
	}
	if o, ok := p.committed[topic][part]; ok {
		return o.Offset, false
	}
	return -1, false
}

// CommittedSince returns the group's offset as the client knows it, and whether it knew another at an earlier time.
func (p Positions) CommittedSince(earlier Positions, topic string, part int32) (committed kgo.EpochOffset, isNew bool) {
	committed = p.committedOffset(topic, part)
	return committed, committed.Offset != earlier.committedOffset(topic, part).Offset
}

// committedOffset returns the last offset that the client has fetched or committed for
// the group, or -1.
func (p Positions) committedOffset(topic string, part int32) kgo.EpochOffset {
	if o, ok := p.committed[topic][part]; ok {
		return o
	}
	return kgo.EpochOffset{Epoch: -1, Offset: -1}
}
