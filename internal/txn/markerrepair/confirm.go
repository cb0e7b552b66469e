package markerrepair

import (
	"context"
	"maps"
	"slices"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// partitionsPerMarker limits the Metadata response that is worth requesting for each expected marker. The
// request cannot name partitions, and a small transaction may write to a topic that has thousands.
const partitionsPerMarker = 500

// Expects looks up the marker of an earlier transaction in a partition. isExpected is set if the marker is unconfirmed,
// unless its entry is dormant and nothing casts doubt on it. isSuspect is set if the transaction was one of this
// netclient's, and an outage may have lost its marker.
func (t *Txn) Expects(key coordinator.Partition) (isExpected, isSuspect bool) {
	l := t.ledger()
	if l == nil {
		return false, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	e, has := l.markers.byKey[key]
	mayBeLost := has && l.mayBeLost(key, e)
	isWatched := has && !e.isDormant
	return isWatched || mayBeLost, mayBeLost && !e.inherited
}

// Confirm forgets the markers that the coordinator cannot have dropped, up to those of the transaction last. It
// repairs nothing and delays no write. If it finds an outage, the next write there waits for a check.
func (h *Handle) Confirm(ctx context.Context, last coordinator.Identity, markers *transport.Markers) {
	l := h.ledger.Load()
	if l == nil || !l.w.tc.Repairs(ctx, l.id) {
		return
	}
	entries := l.confirmable(last)
	names, isWorthwhile := l.topicsOf(entries)
	if !isWorthwhile {
		return
	}
	// The order matters: until it has completed the transaction, the coordinator may yet drop a marker.
	node, isComplete := markers.SeeComplete(ctx)
	if !isComplete {
		return
	}
	topics, _, err := l.w.tc.LeadersAt(ctx, transport.Node(node), names...)
	if err != nil {
		return
	}
	var moved []string // the topics in which a leader may have been lost
	sawOutage := false
	l.mu.Lock()
	for key, e := range entries {
		p, exists := partitionOf(topics[key.Topic], key.Index)
		switch {
		case l.markers.byKey[key].serial != e.serial:
			// The entry was replaced or removed meanwhile.
		case p.Leader >= 0 && !coordinator.MayHaveLostLeader(e.leaderEpoch, p.LeaderEpoch):
			delete(l.markers.byKey, key)
		case exists && p.Leader < 0:
			moved = append(moved, key.Topic)
			sawOutage = true
		default:
			moved = append(moved, key.Topic)
		}
	}
	l.mu.Unlock()
	if len(moved) == 0 {
		return
	}
	if sawOutage {
		l.w.tc.NoteOutage()
	} else {
		l.w.tc.NoteDisruption()
	}
	l.w.tc.RefreshTopics(moved...) // or the next transaction would record the old leader epoch again
}

// confirmable returns the partitions' entries whose transactions are complete once last is, and which no check or
// repair has dealt with.
func (l *ledger) confirmable(last identity) map[partition]expected {
	needsCheck := func(e expected) bool {
		isOriginal := !e.inherited && !e.rewritten // of this netclient's transaction, and not repeated by an empty one
		isPlain := isOriginal && e.loss == lossUnchecked && e.leaderEpoch >= 0
		precedesLast := e.tv2 && e.ident.ID == last.ID && e.ident.Epoch <= last.Epoch
		return !isPlain || !precedesLast
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	entries := maps.Clone(l.markers.byKey)
	maps.DeleteFunc(entries, func(key partition, e expected) bool { return key.IsGroup() || e.some(needsCheck) })
	return entries
}

// topicsOf returns the topics of entries, and whether their metadata is worth requesting.
func (l *ledger) topicsOf(entries map[partition]expected) (names []string, isWorthwhile bool) {
	for key := range entries {
		names = append(names, key.Topic)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	size := 0
	for _, name := range names {
		if topic := l.w.tc.CachedTopic(name); topic != nil {
			size += len(topic.Partitions)
		}
	}
	return names, len(entries) > 0 && size <= len(entries)*partitionsPerMarker
}
