package shareconsumer

import "github.com/ktxn/ktxn/internal/share/claimlog"

// knownOffsets is what the claim log says about a span of a partition's offsets.
type knownOffsets struct {
	span          claimlog.Range
	done, claimed claimlog.Ranges
}

// lookUp returns what the claim log says about recs, with one call of [claimlog.Log.Known] for each partition.
//
// Each call visits all open claims. Suppose that n prepared transactions wait for a checkpoint. All of their records
// are in doubt, and are looked up again after each new claim. With a call for each record, that would cost n³.
func lookUp(recs []*lockedRecord, known func(claimlog.Partition, claimlog.Ranges) (done, claimed claimlog.Ranges)) map[*sharePartition]*knownOffsets {
	byPartition := make(map[*sharePartition]*knownOffsets)
	for _, r := range recs {
		k := byPartition[r.from.partition]
		if k == nil {
			k = &knownOffsets{span: claimlog.Range{First: r.offset, Last: r.offset}}
			byPartition[r.from.partition] = k
		}
		k.span.First = min(k.span.First, r.offset)
		k.span.Last = max(k.span.Last, r.offset)
	}
	for p, k := range byPartition {
		k.done, k.claimed = known(p.logKey(), claimlog.Ranges{k.span})
	}
	return byPartition
}
