package ledger

import (
	"context"
	"maps"
	"slices"

	"github.com/ktxn/ktxn/internal/transport"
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

func (s Offsets) byTopic() map[string][]int32 {
	all := make(map[string][]int32)
	for p := range s {
		all[p.Topic] = append(all[p.Topic], p.Index)
	}
	return all
}

// checkGroup checks a group by its pending offsets.
func (c *markerCheck) checkGroup(ctx context.Context, key partition, e expected) {
	node, err := c.w.tc.Coordinator(ctx, transport.GroupCoordinator(key.Topic))
	if err == nil {
		err = c.checkOffsets(ctx, key, e)
	}
	if err != nil {
		c.fail(node, err, key)
	}
}

func (c *markerCheck) checkOffsets(ctx context.Context, key partition, e expected) error {
	tc, group := c.w.tc, key.Topic
	e.found = lossDetail{leaderEpoch: -1, disruptions: tc.Disruptions()}
	// If a TxnOffsetCommit is retried, its first attempt may have made its partitions pending. One marker decides
	// all of them, so any other partition of the earlier transaction will do.
	offsets, patience := e.offsets, blockedAfter
	if e.touched {
		c.mu.Lock()
		others := offsets.without(c.txn.touches[key].offsets)
		c.mu.Unlock()
		if len(others) > 0 {
			offsets = others
		} else {
			patience = 0
		}
	}
	pending, err := offsetsPending(ctx, tc, group, offsets, 0)
	if err != nil || !pending {
		return c.confirmUnless(err, key)
	}
	// Only __consumer_offsets shows whose they are, and the documented ACLs do not include it.
	if in, p, ok := offsetsPartition(ctx, tc, group); ok && p.Leader >= 0 {
		e.found.isShort = !p.InSync
		open, res := tc.OpenProducers(ctx, p.Leader, in.Topic, in.Index)
		i := slices.IndexFunc(open[in.Index], func(p transport.Producer) bool { return p.ProducerID == e.ident.ID })
		switch {
		case res.Class == transport.ClassDenied:
		case res.Err != nil || i < 0:
			return c.confirmUnless(leaderError(res), key)
		default:
			e.listed = e.inherited && c.wasListed(in)
			c.entries[key] = e
			return c.applyProducer(ctx, key, in, p.Leader, open[in.Index][i])
		}
	} else if ok {
		c.record(key, lossUndecided) // it has just gone offline
		return nil
	}
	if pending, err = offsetsPending(ctx, tc, group, offsets, patience); err != nil || !pending {
		return c.confirmUnless(err, key)
	}
	if e.verdict == Committed && !e.inherited {
		committed, _, err := fetchOffsets(ctx, tc, group, e.offsets, false)
		if err != nil {
			return err
		}
		e.found.isApplied = maps.Equal(committed, e.offsets)
	}
	c.entries[key] = e
	c.applyBlocked(key)
	return nil
}

func (c *markerCheck) confirmUnless(err error, key partition) error {
	if err == nil {
		c.confirm(key)
	}
	return err
}
