package txntest

import (
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Near the delivery limit, Kafka delivers fewer records at a time, so that one poison record does not take a
// whole fetch with it. kfake does not, so the proxy remembers the released records, and lowers the MaxRecords
// of its request to kfake.

// span is the offsets from first to last.
type span struct{ first, last int64 }

func (s span) len() int64 { return s.last - s.first + 1 }

func (s span) has(offset int64) bool { return s.first <= offset && offset <= s.last }

// releasedRecord is a record that waits for its next delivery.
type releasedRecord struct {
	offset     int64
	deliveries int16
	fetched    span // see shareLock
}

// noteRelease remembers a record that is no longer locked, and is not finished either.
func (s *shareLocks) noteRelease(part sharePart, offset int64, lock shareLock) {
	if s.released[part] == nil {
		s.released[part] = make(map[int64]releasedRecord)
	}
	s.released[part][offset] = releasedRecord{offset, lock.deliveries, lock.fetched}
}

// redeliverable returns a partition's released records in order, without those that have reached the limit.
func (s *shareLocks) redeliverable(part sharePart, limit int16) (recs []releasedRecord) {
	released := s.released[part]
	if len(released) == 0 { // the usual case, in which sorting would only allocate
		return nil
	}
	maps.DeleteFunc(released, func(_ int64, r releasedRecord) bool { return r.deliveries >= limit })
	for _, offset := range slices.Sorted(maps.Keys(released)) {
		recs = append(recs, released[offset])
	}
	return recs
}

// noteFirstDelivery returns the offsets that Kafka would track together with a range of new records: up to the
// end of their last batch. If an earlier fetch has taken only a part of a batch, the rest stays with that fetch.
func (g *shareGroup) noteFirstDelivery(part sharePart, r kmsg.ShareFetchResponseTopicPartitionAcquiredRecord, batches [][]byte) span {
	// kfake delivers released records first. Any that remain were discarded by a reset of the group's offsets.
	delete(g.locks.released, part)
	if newest, ok := g.newest[part]; ok && newest.has(r.FirstOffset) && newest.has(r.LastOffset) {
		return newest
	}
	fetched := span{r.FirstOffset, r.LastOffset}
	for _, batch := range batches {
		if firstOffset(batch) <= r.LastOffset {
			fetched.last = max(fetched.last, lastOffset(batch))
		}
	}
	g.newest[part] = fetched
	return fetched
}

// maxNearLimit returns how many of a partition's redeliverable records one fetch may acquire. isLimited is false
// if none is near the delivery limit, so that the fetch may also continue with new records.
//
// With the default limit of 5, the fourth delivery has at most half of the records that were first fetched
// together, and the fifth has one. Such a delivery shares its partition with no other records of the fetch.
func maxNearLimit(recs []releasedRecord, limit int16) (n int64, isLimited bool) {
	threshold := max(2, limit-limit/2)
	near := slices.IndexFunc(recs, func(r releasedRecord) bool { return r.deliveries >= threshold })
	if near < 0 {
		return 0, false
	}
	fetched := recs[near].fetched
	isTogether := func(r releasedRecord) bool { return r.fetched == fetched }
	if before := slices.IndexFunc(recs, isTogether); before > 0 {
		return int64(before), true
	}
	isLast := func(r releasedRecord) bool { return r.deliveries == limit-1 }
	if isLast(recs[0]) {
		return 1, true
	}
	n = int64(len(recs))
	if end := slices.IndexFunc(recs, func(r releasedRecord) bool { return isLast(r) || !isTogether(r) }); end >= 0 {
		n = int64(end)
	}
	halvings := recs[near].deliveries - threshold + 1
	return min(n, max(fetched.len()>>halvings, int64(near)+1)), true
}
