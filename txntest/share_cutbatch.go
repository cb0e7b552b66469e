package txntest

import (
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// cutBatch is the rest of an aborted batch that has a group's start offset inside it. Kafka locks such records like
// committed ones, and then fails the whole fetch. kfake skips them, so the proxy keeps their states.
type cutBatch struct {
	span

	records []cutRecord // one for each offset
}

type cutRecord struct {
	member     string // who has locked it, if anybody has
	deadline   time.Time
	deliveries int16
	isFinished bool
}

// noteCutBatch starts tracking the batch that the group's start offset cuts, if there is a new one.
func (g *shareGroup) noteCutBatch(part sharePart, a *abortedBatches) {
	isCut := len(a.batches) > 0 && a.batches[0].first < a.start
	if !isCut {
		return
	}
	rest := span{a.start, a.batches[0].last}
	if known := g.cut[part]; known == nil || known.span != rest {
		g.cut[part] = &cutBatch{rest, make([]cutRecord, rest.len())}
	}
}

// unfinishedCut returns a partition's cut batch, or nil if it has none or all of its records are finished.
func (g *shareGroup) unfinishedCut(part sharePart) *cutBatch {
	b := g.cut[part]
	if b == nil {
		return nil
	}
	now := g.now()
	b.release(g.configured().deliveries, func(r cutRecord) bool { return !r.deadline.After(now) })
	if b.start() > b.last {
		return nil
	}
	return b
}

// start returns the offset of the first unfinished record, which is the group's start offset.
func (b *cutBatch) start() int64 {
	i := slices.IndexFunc(b.records, func(r cutRecord) bool { return !r.isFinished })
	if i < 0 {
		return b.last + 1
	}
	return b.first + int64(i)
}

// release unlocks the selected records. Those that have reached the delivery limit are finished.
func (b *cutBatch) release(limit int16, which func(cutRecord) bool) {
	for i, r := range b.records {
		if r.member != "" && which(r) {
			b.records[i] = cutRecord{deliveries: r.deliveries, isFinished: r.deliveries >= limit}
		}
	}
}

// acquire locks up to n records, and returns how many it has locked.
func (b *cutBatch) acquire(member string, n int64, deadline time.Time, limit int16) int64 {
	var available []releasedRecord
	for i, r := range b.records {
		if r.member == "" && !r.isFinished {
			available = append(available, releasedRecord{b.first + int64(i), r.deliveries, b.span})
		}
	}
	if most, isLimited := maxNearLimit(available, limit); isLimited {
		n = min(n, most)
	}
	n = min(n, int64(len(available)))
	for _, r := range available[:n] {
		b.records[r.offset-b.first] = cutRecord{member: member, deadline: deadline, deliveries: r.deliveries + 1}
	}
	return n
}

// acknowledge finishes the records of one range, whatever its type, and returns the error code.
func (b *cutBatch) acknowledge(member string, acks ackBatch) int16 {
	first := max(acks.first, b.start())
	switch {
	case acks.last < first:
		return 0
	case acks.last > b.last:
		return kerr.InvalidRecordState.Code
	}
	records := b.records[first-b.first : acks.last-b.first+1]
	if slices.ContainsFunc(records, func(r cutRecord) bool { return r.member != member }) {
		return kerr.InvalidRecordState.Code
	}
	for i := range records {
		records[i] = cutRecord{isFinished: true}
	}
	return 0
}

// acknowledgeCut handles the acknowledgements that kfake cannot validate because it has moved its start offset
// past a cut batch: those that do not begin with a record that kfake has locked.
func (g *shareGroup) acknowledgeCut(member string, acks partAcks) (code int16, isHandled bool) {
	b := g.unfinishedCut(acks.sharePart)
	if b == nil {
		return 0, false
	}
	if _, isLocked := g.locks.parts[acks.sharePart][acks.batches[0].first]; isLocked {
		return 0, false
	}
	if len(acks.batches) > 1 {
		return kerr.InvalidRecordState.Code, true
	}
	return b.acknowledge(member, acks.batches[0]), true
}
