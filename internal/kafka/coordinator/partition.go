package coordinator

import (
	"fmt"
	"sync"
)

// OffsetsTopic stores the offsets of all groups.
const OffsetsTopic = "__consumer_offsets"

// Partition is where a transaction writes, and the coordinator then writes a marker: a partition of a topic,
// or the offsets of a group.
type Partition struct {
	Topic string // the topic's name, or the group's if IsGroup is true
	Index int32
}

// groupIndex is the Index of a Partition that stands for a group's offsets.
const groupIndex = -1

// OffsetsOf returns the Partition that stands for a group's offsets.
func OffsetsOf(group string) Partition { return Partition{group, groupIndex} }

// IsGroup reports whether p is a result of [OffsetsOf].
func (p Partition) IsGroup() bool { return p.Index == groupIndex }

// String names the partition or group in a message.
func (p Partition) String() string {
	if p.IsGroup() {
		return fmt.Sprintf("the offsets of group %q", p.Topic)
	}
	return fmt.Sprintf("partition %d of topic %q", p.Index, p.Topic)
}

// MayHaveLostLeader reports whether a partition may have been without a leader between two leader epochs, which
// are -1 if unknown. A direct failover bumps the epoch once; losing and regaining a leader, twice.
func MayHaveLostLeader(then, now int32) bool { return then < 0 || now < then || now > then+1 }

// PartitionMaps pools empty maps across all sessions, so that a small transaction need not allocate them. A map
// returns to the pool when its entries are no longer needed. Some entries outlast their transaction, such as
// sequence numbers and expected markers, so an idle session may still hold maps.
type PartitionMaps[V any] struct{ pool sync.Pool }

// Set stores v under p in *m. If *m is nil, Set first takes a map from the pool, or makes one.
func (ms *PartitionMaps[V]) Set(m *map[Partition]V, p Partition, v V) {
	if *m == nil {
		*m, _ = ms.pool.Get().(map[Partition]V)
	}
	if *m == nil {
		*m = make(map[Partition]V)
	}
	(*m)[p] = v
}

// Free returns the map to the pool and sets *m to nil. A large map is not pooled, since clearing it would stay slow.
func (ms *PartitionMaps[V]) Free(m *map[Partition]V) {
	const large = 64
	if *m != nil && len(*m) < large {
		clear(*m)
		ms.pool.Put(*m)
	}
	*m = nil
}
