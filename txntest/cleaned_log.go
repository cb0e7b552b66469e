package txntest

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// In a batch's attributes.
const (
	compressionBits = 0x07
	controlBatch    = 0x20
)

type abortedTxn = kmsg.FetchResponseTopicPartitionAbortedTransaction

// cleanedLog is what compaction has left of a partition's offsets below end. It is immutable.
type cleanedLog struct {
	end     int64
	batches []logBatch // by offset
}

// logBatch is a batch with its records decoded.
type logBatch struct {
	header  kmsg.RecordBatch
	records []kmsg.Record
	encoded []byte

	isAborted bool
	// unusedSince is the time of the first cleaning that found a marker without any records of its
	// transaction, in Unix milliseconds, or 0.
	unusedSince int64
}

// cleaning has the parameters of one pass over a partition.
type cleaning struct {
	nowMillis             int64
	deleteRetentionMillis int64
	logStartOffset        int64
	// keepsMarkers is set in a partition that has lost a marker. correctAborted lists the transaction
	// there regardless of compaction, so the marker that has decided it must stay.
	keepsMarkers bool
}

func (c cleaning) hasExpired(sinceMillis int64) bool {
	return c.nowMillis-sinceMillis >= c.deleteRetentionMillis
}

// clean returns the log, extended by the batches in a read_committed fetch from its end, and compacted.
// As in Kafka, the cleaner thus stops at the first open transaction.
func (l *cleanedLog) clean(dirty *kmsg.FetchResponseTopicPartition, pass cleaning) *cleanedLog {
	next := &cleanedLog{end: l.end}
	added := cleanableBatches(dirty)
	if len(added) > 0 {
		next.end = lastOffset(added[len(added)-1].encoded) + 1
	}
	isDeleted := func(b logBatch) bool { return lastOffset(b.encoded) < pass.logStartOffset }
	all := slices.DeleteFunc(slices.Concat(l.batches, added), isDeleted)
	latest := latestOffsets(all)
	hasRecords := make(map[int64]bool) // by producer ID, since its last marker
	for _, b := range all {
		producerID := b.header.ProducerID
		if isMarker(b.encoded) {
			if !hasRecords[producerID] && b.unusedSince == 0 {
				b.unusedSince = pass.nowMillis
			}
			delete(hasRecords, producerID)
			hasExpired := b.unusedSince != 0 && pass.hasExpired(b.unusedSince)
			if !hasExpired || pass.keepsMarkers {
				next.batches = append(next.batches, b)
			}
			continue
		}
		hasRecords[producerID] = true
		if live := b.liveRecords(latest, pass); len(live) > 0 {
			next.batches = append(next.batches, b.withRecords(live))
		}
	}
	return next
}

// cleanableBatches decodes the batches of a read_committed fetch. The partition's last batch stands for
// Kafka's active segment, which is never cleaned.
func cleanableBatches(fetched *kmsg.FetchResponseTopicPartition) (batches []logBatch) {
	notBegun := slices.Clone(fetched.AbortedTransactions)
	slices.SortFunc(notBegun, func(a, b abortedTxn) int { return cmp.Compare(a.FirstOffset, b.FirstOffset) })
	isAborting := make(map[int64]bool) // by producer ID
	for _, encoded := range splitBatches(fetched.RecordBatches) {
		b, isValid := decodeBatch(encoded)
		isActive := lastOffset(encoded)+1 >= fetched.HighWatermark
		if !isValid || isActive {
			break
		}
		for len(notBegun) > 0 && notBegun[0].FirstOffset <= lastOffset(encoded) {
			isAborting[notBegun[0].ProducerID] = true
			notBegun = notBegun[1:]
		}
		if isMarker(encoded) {
			delete(isAborting, b.header.ProducerID)
		}
		b.isAborted = isAborting[b.header.ProducerID]
		batches = append(batches, b)
	}
	return batches
}

// latestOffsets returns the offset of each key's last committed record.
func latestOffsets(batches []logBatch) map[string]int64 {
	latest := make(map[string]int64)
	for _, b := range batches {
		if b.isAborted || isMarker(b.encoded) {
			continue
		}
		for _, r := range b.records {
			if r.Key != nil {
				latest[string(r.Key)] = b.offsetOf(r)
			}
		}
	}
	return latest
}

func (b logBatch) offsetOf(r kmsg.Record) int64 { return b.header.FirstOffset + int64(r.OffsetDelta) }

// liveRecords returns the records that a cleaning retains.
func (b logBatch) liveRecords(latest map[string]int64, pass cleaning) (live []kmsg.Record) {
	if b.isAborted {
		return nil
	}
	for _, r := range b.records {
		isLatest := r.Key != nil && latest[string(r.Key)] == b.offsetOf(r)
		isExpiredTombstone := r.Value == nil && pass.hasExpired(b.header.FirstTimestamp+r.TimestampDelta64)
		if isLatest && !isExpiredTombstone {
			live = append(live, r)
		}
	}
	return live
}

// withRecords returns the batch with only some of its records. It spans the same offsets.
func (b logBatch) withRecords(records []kmsg.Record) logBatch {
	if len(records) != len(b.records) {
		b.records, b.encoded = records, encodeBatch(b.header, records)
	}
	return b
}

// substitute replaces kfake's batches with what is left of them. If nothing is left of the last one, it stays
// as an empty batch. Otherwise a client could get no batch at all, and would fetch the same offset forever.
func (l *cleanedLog) substitute(fetched []byte) []byte {
	if len(fetched) == 0 || firstOffset(fetched) >= l.end {
		return fetched
	}
	var left []byte
	batches := splitBatches(fetched)
	for i, batch := range batches {
		rest := l.restOf(batch)
		if isLast := i == len(batches)-1; rest == nil && isLast {
			var header kmsg.RecordBatch
			_ = header.ReadFrom(batch) // the cleaner has decoded it before
			rest = encodeBatch(header, nil)
		}
		left = append(left, rest...)
	}
	return left
}

// withoutCleanedAborts omits the aborted transactions whose marker is among kfake's batches, but has been removed.
// A consumer would otherwise discard their producer's records beyond that marker.
func (l *cleanedLog) withoutCleanedAborts(aborted []abortedTxn, fetched []byte) []abortedTxn {
	if len(aborted) == 0 {
		return aborted
	}
	lastRemoved := make(map[int64]int64) // the offsets of markers, by producer ID
	for _, batch := range splitBatches(fetched) {
		if isMarker(batch) && l.restOf(batch) == nil {
			lastRemoved[writerOf(batch).id] = firstOffset(batch)
		}
	}
	return slices.DeleteFunc(aborted, func(a abortedTxn) bool { return a.FirstOffset < lastRemoved[a.ProducerID] })
}

// restOf returns what is left of one of kfake's batches, or nil.
func (l *cleanedLog) restOf(batch []byte) []byte {
	offset := firstOffset(batch)
	if offset >= l.end {
		return batch
	}
	i, found := slices.BinarySearchFunc(l.batches, offset, func(b logBatch, offset int64) int {
		return cmp.Compare(b.header.FirstOffset, offset)
	})
	if !found {
		return nil
	}
	return l.batches[i].encoded
}

func firstOffset(batch []byte) int64 { return int64(binary.BigEndian.Uint64(batch)) }

func isMarker(batch []byte) bool { return batch[batchAttrs+1]&controlBatch != 0 }

// decodeBatch decodes a batch. If that is not valid, it still returns the records before the first invalid one.
func decodeBatch(encoded []byte) (b logBatch, isValid bool) {
	b.encoded = encoded
	if b.header.ReadFrom(encoded) != nil {
		return b, false
	}
	records, err := kgo.DefaultDecompressor().Decompress(b.header.Records, kgo.CompressionCodecType(b.header.Attributes&compressionBits))
	if err != nil {
		return b, false
	}
	for range b.header.NumRecords {
		size, n := binary.Varint(records)
		if n <= 0 || size < 0 || int64(len(records)-n) < size {
			return b, false
		}
		var r kmsg.Record
		if r.ReadFrom(records[:n+int(size)]) != nil {
			return b, false
		}
		b.records = append(b.records, r)
		records = records[n+int(size):]
	}
	return b, true
}

// encodeBatch returns an uncompressed batch with the records.
func encodeBatch(header kmsg.RecordBatch, records []kmsg.Record) []byte {
	header.Attributes &^= compressionBits
	header.NumRecords, header.Records = int32(len(records)), nil
	for _, r := range records {
		header.Records = r.AppendTo(header.Records)
	}
	header.Length = int32(batchHead - 12 + len(header.Records)) // excludes the offset and the length itself
	batch := header.AppendTo(nil)
	binary.BigEndian.PutUint32(batch[batchCRC:], batchSum(batch))
	return batch
}
