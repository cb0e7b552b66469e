package markerrepair

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Offsets holds a group's offsets by the partitions that it consumes. An offset is -1 if only the partition is
// known. The set is immutable.
type Offsets map[partition]Offset

// Offset includes the metadata, because a loop that commits past a gap changes nothing else. If such a
// commit lost its marker and counted as applied, the next abort would discard it but leave its output.
type Offset struct {
	At       int64
	Metadata string
}

// unknownOffsets returns a set of the partitions in which every offset is unknown.
func unknownOffsets(partitions map[string][]int32) Offsets {
	all := make(Offsets)
	for topic, parts := range partitions {
		for _, part := range parts {
			all[partition{Topic: topic, Index: part}] = Offset{At: -1}
		}
	}
	return all
}

// with returns the union of both sets, in which later offsets replace earlier ones.
func (s Offsets) with(later Offsets) Offsets {
	if len(s) == 0 || maps.Equal(s, later) {
		return later
	}
	s = maps.Clone(s)
	maps.Copy(s, later)
	return s
}

// without returns the offsets of the partitions that other lacks.
func (s Offsets) without(other Offsets) Offsets {
	s = maps.Clone(s)
	maps.DeleteFunc(s, func(p partition, _ Offset) bool { _, has := other[p]; return has })
	return s
}

// exceedsAny reports whether s has a higher offset than other in one of other's partitions.
func (s Offsets) exceedsAny(other Offsets) bool {
	for p, o := range other {
		if s[p].At > o.At {
			return true
		}
	}
	return false
}

func (s Offsets) byTopic() map[string][]int32 {
	all := make(map[string][]int32)
	for p := range s {
		all[p.Topic] = append(all[p.Topic], p.Index)
	}
	return all
}

// checkGroups checks the groups among keys.
func (c *markerCheck) checkGroups(ctx context.Context, keys []partition) {
	for _, key := range keys {
		e := c.entries[key]
		// In the background, the open transaction's own offsets would look like those of a lost marker.
		isDue := c.writeTarget.IsGroup() || (c.writeTarget == everywhere && !e.touched)
		if !key.IsGroup() || !isDue || ctx.Err() != nil {
			continue
		}
		node, err := c.w.tc.Coordinator(ctx, transport.GroupCoordinator(key.Topic))
		if err == nil {
			err = c.checkGroup(ctx, key, e)
		}
		if err != nil {
			c.fail(node, err, key)
		}
	}
}

// checkGroup checks a group by its pending offsets, and by the producers of its partition if the ACLs allow.
func (c *markerCheck) checkGroup(ctx context.Context, key partition, e expected) error {
	tc, group := c.w.tc, key.Topic
	e.found = lossDetail{leaderEpoch: -1, disruptions: tc.Disruptions()}
	offsets, patience := c.offsetsToWatch(key, e)
	// A successor only guesses which offsets its predecessor has sent, so it goes by the producers first.
	if !e.inherited {
		if pending, err := offsetsPending(ctx, tc, group, offsets, 0); err != nil || !pending {
			return c.confirmUnless(err, key)
		}
	}
	if e.verdict == Committed && !e.inherited {
		committed, _, err := fetchOffsets(ctx, tc, group, e.offsets, false)
		if err != nil {
			return err
		}
		switch {
		case maps.Equal(committed, e.offsets):
			e.found.offsets = offsetsApplied
		case e.offsets.exceedsAny(committed) && !committed.exceedsAny(e.offsets):
			e.found.offsets = offsetsBehind
		case e.offsets.exceedsAny(committed):
			e.found.offsets = offsetsMixed
		}
		if e.found.offsets == offsetsApplied && slices.ContainsFunc(e.later, expected.mayHaveWritten) {
			// The group has e's offsets, so what is pending belongs to a later transaction.
			c.confirm(key)
			return nil
		}
	}
	// Only __consumer_offsets shows whose the pending offsets are, and the documented ACLs do not include it.
	if in, p, ok := offsetsPartition(ctx, tc, group); ok {
		if p.Leader < 0 {
			c.record(key, lossUndecided) // the partition has just gone offline
			return nil
		}
		e.found.lacksReplica = !p.InSync
		open, res := tc.OpenProducers(ctx, p.Leader, in.Topic, in.Index)
		i := slices.IndexFunc(open[in.Index], func(p transport.Producer) bool { return p.ProducerID == e.ident.ID })
		switch {
		case res.Class == transport.ClassDenied:
			// Only the pending offsets can tell, so continue below.
		case res.Err != nil || i < 0:
			return c.confirmUnless(leaderError(res), key)
		default:
			e.listed = e.inherited && e.from.listed[in]
			c.entries[key] = e
			return c.applyProducer(ctx, key, in, p.Leader, open[in.Index][i])
		}
	}
	if pending, err := offsetsPending(ctx, tc, group, offsets, patience); err != nil || !pending {
		return c.confirmUnless(err, key)
	}
	c.entries[key] = e
	c.applyBlocked(key)
	return nil
}

// offsetsToWatch returns the offsets that show whether e's marker is missing, and how long they must stay pending.
//
// If a TxnOffsetCommit is retried, its first attempt may have made its partitions pending. One marker decides
// all of them, so any other partition of the earlier transaction will do.
func (c *markerCheck) offsetsToWatch(key partition, e expected) (_ Offsets, patience time.Duration) {
	if !e.touched {
		return e.offsets, blockedAfter
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if others := e.offsets.without(c.txn.touches[key].offsets); len(others) > 0 {
		return others, blockedAfter
	}
	return e.offsets, 0
}

// confirmUnless confirms the marker of key if err is nil. It returns err.
func (c *markerCheck) confirmUnless(err error, key partition) error {
	if err == nil {
		c.confirm(key)
	}
	return err
}

// mayHaveWritten reports whether the entry may stand for a write. An inherited one does not if the predecessor was a
// session of this netclient, since that session has entries of its own wherever it wrote.
func (e expected) mayHaveWritten() bool { return !e.inherited || !e.from.isOwn }
