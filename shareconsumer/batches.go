package shareconsumer

import (
	"cmp"
	"encoding/binary"
	"errors"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// damagedRange covers offsets that the decoding has not passed, so they may have records.
type damagedRange struct {
	first, last int64
	err         error
}

var (
	errIncomplete = errors.New("the record batches are incomplete")
	errCutShort   = errors.New("the batch has fewer readable records than its header says")
)

// decoder decodes the record batches of a partition. It is used without mu, and reads only
// immutable fields of the consumer and the partition.
type decoder struct {
	proto     *protocol
	partition *sharePartition
	checkCRC  bool
	callHooks bool
}

// decode returns the records from offset first on, including control records. An offset
// outside the damaged ranges has no other record, so it may be acknowledged as a gap.
func (d decoder) decode(raw []byte, first int64) (recs []*kgo.Record, damaged []damagedRange) {
	batches, isComplete := splitBatches(raw)
	passed := first
	for len(batches) > 0 {
		read := d.readIntact(passed, batches)
		if recs == nil { // the usual case, which needs no copy
			recs = read.records
		} else {
			recs = append(recs, read.records...)
		}
		passed = read.next
		if len(read.rest) == 0 {
			break
		}
		// The last offset in the header may itself be corrupt, so the range ends where the next batch begins.
		bad := damagedRange{passed, math.MaxInt64, d.failureOf(read)}
		batches = read.rest[1:]
		if len(batches) > 0 && batches[0].baseOffset() > passed {
			bad.last = batches[0].baseOffset() - 1
		}
		damaged = append(damaged, bad)
	}
	// A full fetch may end in the middle of a batch, but then the broker has acquired none of its offsets. Behind a
	// complete last batch, acquired offsets are gaps: in a compacted log, the broker's record limit can fall between two
	// batches, and it sends only those up to there.
	if !isComplete {
		damaged = append(damaged, damagedRange{passed, math.MaxInt64, errIncomplete})
	}
	return recs, damaged
}

// readIntact reads batches as a share group delivers them, and calls the hooks.
func (d decoder) readIntact(from int64, batches []rawBatch) intactBatches {
	pr, topic, part := d.proto, d.partition.topic, d.partition.key.partition
	opts := kgo.ProcessFetchPartitionOpts{
		KeepControlRecords: true, DisableCRCValidation: !d.checkCRC, Offset: from,
		IsolationLevel: kgo.ReadUncommitted(), Topic: topic, Partition: part,
	}
	return readIntact(opts, kmsg.FetchResponseTopicPartition{Partition: part}, batches, pr.cfg.decompressor, func(m kgo.FetchBatchMetrics) {
		if !d.callHooks {
			return
		}
		for _, h := range pr.hooks.onBatchRead {
			h.OnFetchBatchRead(pr.tc.BrokerMetadata(d.partition.node.id), topic, part, m)
		}
	})
}

// failureOf returns why the first of read.rest cannot be read. kgo says so only if no earlier batch had records.
func (d decoder) failureOf(read intactBatches) error {
	d.callHooks = false
	return cmp.Or(d.readIntact(read.next, read.rest[:1]).err, errCutShort)
}

// intactBatches is the part of a fetch before the first batch that cannot be read in full.
type intactBatches struct {
	records []*kgo.Record
	next    int64      // the offset up to which the decoding has passed every record
	rest    []rawBatch // that batch and all later ones
	err     error      // kgo's error. It may be nil although there is a rest, or be that of a later batch
}

// readIntact decodes consecutive batches of a response with kgo. Neither kgo's error nor its next offset shows how
// far every record was read, so it counts the records of each batch:
//
//   - kgo stops at a batch that it cannot decompress, and returns no error if an earlier one had records. Its own
//     consumer would fetch the rest again, but a share group has acquired that already.
//   - kgo continues behind a batch whose records end early, as with a decompressor that stops at a limit.
func readIntact(opts kgo.ProcessFetchPartitionOpts, rp kmsg.FetchResponseTopicPartition, batches []rawBatch,
	decompressor kgo.Decompressor, onIntact func(kgo.FetchBatchMetrics),
) intactBatches {
	read := intactBatches{next: opts.Offset, rest: batches}
	isIntact := true
	rp.RecordBatches = joined(batches)
	fp, _ := kgo.ProcessFetchPartition(opts, &rp, decompressor, func(decoded kgo.FetchBatchMetrics) {
		if !isIntact {
			return
		}
		b := read.rest[0]
		isSkipped := b.endOffset() <= read.next
		isIntact = isSkipped || decoded.NumRecords >= b.fewestRecords()
		if isIntact {
			read.next = max(read.next, b.endOffset())
			read.rest = read.rest[1:]
			onIntact(decoded)
		}
	})
	read.records = fp.Records
	if len(read.rest) > 0 {
		read.records = slices.DeleteFunc(read.records, func(r *kgo.Record) bool { return r.Offset >= read.next })
	}
	read.err = fp.Err
	return read
}

// joined returns the bytes of consecutive batches from splitBatches, without a copy.
func joined(batches []rawBatch) []byte {
	if len(batches) == 0 {
		return nil
	}
	size := 0
	for _, b := range batches {
		size += len(b)
	}
	return batches[0][:size]
}

// rawBatch is a record batch as fetched, or a message of the formats before Kafka 0.11, which a log may still have.
type rawBatch []byte

// The sizes of a batch without records, and of the oldest format's message without a key or value.
const (
	batchHeader   = 61
	messageHeader = 26
)

// splitBatches returns the complete batches at the beginning of raw. isComplete means that there is at least one, and
// that nothing else follows.
func splitBatches(raw []byte) (batches []rawBatch, isComplete bool) {
	for len(raw) >= messageHeader {
		header := batchHeader
		if rawBatch(raw).isMessage() {
			header = messageHeader
		}
		size := int(int32(binary.BigEndian.Uint32(raw[8:]))) + 12
		if size < header || size > len(raw) {
			break
		}
		batches = append(batches, raw[:size])
		raw = raw[size:]
	}
	return batches, len(batches) > 0 && len(raw) == 0
}

func (b rawBatch) isMessage() bool { return b[16] < 2 }

// baseOffset returns the first offset. A compressed message has its last offset there.
func (b rawBatch) baseOffset() int64 { return int64(binary.BigEndian.Uint64(b)) }

// endOffset returns the offset after the batch, according to its header.
func (b rawBatch) endOffset() int64 {
	if b.isMessage() {
		return b.baseOffset() + 1
	}
	return b.baseOffset() + int64(int32(binary.BigEndian.Uint32(b[23:]))) + 1
}

// fewestRecords returns the number of records in the header. A message does not say how many it wraps.
func (b rawBatch) fewestRecords() int {
	if b.isMessage() {
		return 1
	}
	return int(int32(binary.BigEndian.Uint32(b[57:])))
}

// throughOffset returns the beginning of raw, up to the end of the batch that has an offset.
func throughOffset(raw []byte, offset int64) []byte {
	batches, _ := splitBatches(raw)
	i := slices.IndexFunc(batches, func(b rawBatch) bool { return b.baseOffset() > offset && !b.isMessage() })
	if i < 0 {
		return raw
	}
	return joined(batches[:i])
}
