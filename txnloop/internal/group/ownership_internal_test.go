package group

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
)

// assign begins an assignment, which replaces an earlier one of the partition.
func assign(o *ownership, topic string, index int32, epoch int64) *assignment {
	if o.partitions == nil {
		o.partitions = make(map[partitionKey]*assignment)
	}
	a := &assignment{id: scheduler.PartitionID{Topic: topic, Index: index, Epoch: epoch}, ids: new(sources.IDs)}
	o.partitions[keyOf(a.id)] = a
	return a
}

func offsetsOf(assignments ...*assignment) (offsets []scheduler.Offset) {
	for _, id := range partitionIDsOf(assignments) {
		offsets = append(offsets, scheduler.Offset{Partition: id})
	}
	return offsets
}

var kinds = map[string]struct {
	ownership
	isCautious, canMissRebalances bool
}{
	"cooperative":                   {ownership: ownership{isClassic: true}},
	"eager":                         {ownership: ownership{isClassic: true, hasEagerBalancer: true}, isCautious: true},
	"static":                        {ownership: ownership{isClassic: true, isStatic: true}, isCautious: true, canMissRebalances: true},
	"KIP-848":                       {},
	"KIP-848, static with an eager": {ownership: ownership{isStatic: true, hasEagerBalancer: true}},
}

func TestOffsetsOfARevokedPartitionAreRejected(t *testing.T) {
	var o ownership
	g := generation{"member", 1}
	o.enter(g)
	kept, revoked := assign(&o, "t", 0, 1), assign(&o, "t", 1, 2)
	revoked.revoking = true
	require.NoError(t, o.check(g, offsetsOf(kept, revoked)), "it is owned until the callback returns")

	delete(o.partitions, keyOf(revoked.id))
	require.ErrorIs(t, o.check(g, offsetsOf(kept, revoked)), errRevoked)
	require.NoError(t, o.check(g, offsetsOf(kept)))

	again := assign(&o, "t", 1, 3)
	require.ErrorIs(t, o.check(g, offsetsOf(revoked)), errRevoked, "another member may have had it in between")
	require.NoError(t, o.check(g, offsetsOf(kept, again)))
}

func TestOnlyCautiousMembersRejectAGenerationWithoutAnAssignment(t *testing.T) {
	for name, kind := range kinds {
		o := kind.ownership
		o.enter(generation{"member", 4})
		offsets, next := offsetsOf(assign(&o, "t", 0, 1)), generation{"member", 5}
		require.NoError(t, o.check(generation{"member", 4}, offsets), name)
		require.Equal(t, kind.isCautious, o.check(next, offsets) != nil, name)
		require.True(t, o.enter(next), name)
		require.NoError(t, o.check(next, offsets), name)
	}
}

func TestChangedMemberIDEndsOwnership(t *testing.T) {
	for name, kind := range kinds {
		o := kind.ownership
		require.True(t, o.enter(generation{"old", 4}), name)
		offsets := offsetsOf(assign(&o, "t", 0, 1))
		require.ErrorIs(t, o.check(generation{"new", 5}, offsets), errRevoked, name)
		require.ErrorIs(t, o.check(generation{"", -1}, offsets), errRevoked, name)
		require.False(t, o.enter(generation{"new", 5}), name)
	}
}

func TestSkippedGenerationEndsOwnershipOfAStaticClassicMember(t *testing.T) {
	for name, kind := range kinds {
		o := kind.ownership
		o.enter(generation{"member", 4})
		assign(&o, "t", 0, 1)
		require.Equal(t, !kind.canMissRebalances, o.enter(generation{"member", 6}), name)
	}
}

func TestMemberWithoutPartitionsMayEnterAnyGeneration(t *testing.T) {
	for name, kind := range kinds {
		o := kind.ownership
		require.True(t, o.enter(generation{"old", 4}), name)
		require.True(t, o.enter(generation{"new", 9}), name)
	}
}

func TestAmongLeavesOutPartitionsThatAreNotOwned(t *testing.T) {
	var o ownership
	a, b := assign(&o, "a", 0, 1), assign(&o, "b", 1, 2)
	assign(&o, "b", 2, 3)
	require.ElementsMatch(t, []*assignment{a, b}, o.among(map[string][]int32{"a": {0, 1}, "b": {1}, "c": {0}}))
}

func TestTransactionalIDsFollowTheLowestPartition(t *testing.T) {
	var o ownership
	requireIDsOf := func(a *assignment, why string) {
		t.Helper()
		ids, err := o.ids()
		require.NoError(t, err)
		require.Same(t, a.ids, ids, why)
	}
	_, err := o.ids()
	require.ErrorIs(t, err, errRevoked)

	b0, a10, a2 := assign(&o, "b", 0, 1), assign(&o, "a", 10, 2), assign(&o, "a", 2, 3)
	requireIDsOf(a2, "by topic, then by partition")
	a1 := assign(&o, "a", 1, 4)
	requireIDsOf(a2, "a lower partition is no reason to initialize new sessions")
	a1.revoking, a2.revoking = true, true
	requireIDsOf(a10, "the next owner of a revoked partition would fence its IDs")
	a10.revoking, b0.revoking = true, true
	requireIDsOf(a10, "if all are being revoked, those in use stay")
	delete(o.partitions, keyOf(a1.id))
	delete(o.partitions, keyOf(a2.id))
	a10.revoking = false
	requireIDsOf(assign(&o, "a", 10, 5), "a new assignment needs new sessions")
}
