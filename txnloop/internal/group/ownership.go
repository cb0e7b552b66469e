package group

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/loop/loopcall"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
)

// partitionKey identifies a partition. Unlike a scheduler.PartitionID, it is the same in each assignment.
type partitionKey struct {
	topic string
	index int32
}

func keyOf(id scheduler.PartitionID) partitionKey { return partitionKey{id.Topic, id.Index} }

// assignment is the state of a partition for as long as the member owns it. Source.mu guards it.
type assignment struct {
	pausing

	id       scheduler.PartitionID
	topicID  [16]byte
	ids      *sources.IDs // the partition's transactional IDs
	revoking bool         // the group is taking the partition away, and waits for the work on it

	began     storedOffset         // what the group had committed when the assignment began
	inherited scheduler.Finished   // what earlier owners have committed past gaps
	sections  map[string]string    // the sections of the inherited metadata that each commit repeats
	linked    *loopcall.Assignment // what a linked handler, such as the inbox's, sees of the assignment

	next        int64 // the position, which follows everything that was polled; -1 if unknown
	end         int64 // the last stable offset; -1 if unknown
	nextAtCheck int64 // the value of next at the last health check; -1 before the first
	high        int64 // the high watermark; -1 if unknown

	// noResetUpTo is the highest log start at which the loop overrides kgo's reset offset: see logstart.go. It
	// is -1 once kgo has returned records, because kgo then continues at the log start itself.
	noResetUpTo int64
	hasRecords  bool // kgo has returned records of this assignment

	unverified *seek // the last seek, until a record has followed it; otherwise nil
	noSeekUpTo int64 // the target of the last seek that was undone, up to which no other is tried

	waitingSince time.Time // the last resume, or health check at which no records were known to wait for a fetch

	heldBy sources.OpenTransaction // what holds back the fetches, according to the health checks

	rewinds  int                 // the serial of the scheduler's last Rewind, which each batch repeats
	rewindTo *scheduler.Position // the target of the pending rewind, or nil
}

// generation identifies a member in one generation of its group. With KIP-848, the number is the
// member's epoch.
type generation struct {
	memberID string
	number   int32
}

// ownership is what a member knows about its partitions. It does no I/O.
//
// A broker checks only the generation of an offset commit, not its partitions, and kgo has a new
// generation before it says what that has taken away. Usually that is safe: a dynamic member takes
// part in every generation or gets a new member ID, and a cooperative rebalance or KIP-848 leaves a
// partition unassigned until its owner has revoked it. There are two exceptions in classic groups:
//
//   - A static member stays in the group when it misses a rebalance, so others may have had its
//     partitions, and it may even get them back without a revocation.
//   - A group with an eager balancer may fall back to it, which reassigns partitions immediately.
//
// Such a member is cautious: it finishes its work before it joins, and commits only under the
// generation of its last assignment. Making every member cautious was rejected, because the whole group
// would stop working while a rebalance waits for one dead member.
type ownership struct {
	isClassic        bool // kgo has sent a JoinGroup, so the group does not use KIP-848
	isStatic         bool // the member has an instance ID
	hasEagerBalancer bool // one of the member's balancers is not cooperative

	assignedIn generation // the generation at the last call of OnPartitionsAssigned
	partitions map[partitionKey]*assignment
	inUse      *assignment // the assignment whose transactional IDs the member last chose, or nil
}

var errRevoked = errors.New("the group has taken the partitions away, and another member may process their records")

func (o *ownership) isCautious() bool { return o.isClassic && (o.isStatic || o.hasEagerBalancer) }

// enter records that the group has completed a generation. It returns false if another member may
// have had the partitions that this one has kept.
func (o *ownership) enter(g generation) bool {
	last := o.assignedIn
	o.assignedIn = g
	if len(o.partitions) == 0 {
		return true
	}
	missedOne := o.isClassic && o.isStatic && g.number > last.number+1
	return g.memberID == last.memberID && !missedOne
}

// check returns nil if offsets may be committed under g, which must have been read before the call.
func (o *ownership) check(g generation, offsets []scheduler.Offset) error {
	isOtherMember := g.memberID != o.assignedIn.memberID
	mayBeReassigned := o.isCautious() && g != o.assignedIn
	if isOtherMember || mayBeReassigned {
		return errRevoked
	}
	for _, offset := range offsets {
		if o.of(offset.Partition) == nil {
			return errRevoked
		}
	}
	return nil
}

// of returns an assignment, or nil if it has ended.
func (o *ownership) of(id scheduler.PartitionID) *assignment {
	if a := o.partitions[keyOf(id)]; a != nil && a.id == id {
		return a
	}
	return nil
}

// among returns the assignments of those partitions that the member owns.
func (o *ownership) among(partitions map[string][]int32) (owned []*assignment) {
	for topic, indexes := range partitions {
		for _, i := range indexes {
			if a := o.partitions[partitionKey{topic, i}]; a != nil {
				owned = append(owned, a)
			}
		}
	}
	return owned
}

// ids returns the transactional IDs of the member's lowest partition, and keeps returning those for as long as
// the member has that partition. A partition's next owner looks for an open transaction under its IDs, so the IDs
// of a partition that is being revoked are the last choice.
func (o *ownership) ids() (*sources.IDs, error) {
	if len(o.partitions) == 0 {
		return nil, errRevoked
	}
	if a := o.inUse; a != nil && o.of(a.id) != nil && !a.revoking {
		return a.ids, nil
	}
	rank := func(a *assignment) int {
		switch {
		case !a.revoking:
			return 0
		case a == o.inUse:
			return 1
		}
		return 2
	}
	o.inUse = slices.MinFunc(slices.Collect(maps.Values(o.partitions)), func(a, b *assignment) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), cmp.Compare(a.id.Topic, b.id.Topic), cmp.Compare(a.id.Index, b.id.Index))
	})
	return o.inUse.ids, nil
}

func partitionIDsOf(assignments []*assignment) []scheduler.PartitionID {
	ids := make([]scheduler.PartitionID, len(assignments))
	for i, a := range assignments {
		ids[i] = a.id
	}
	return ids
}
