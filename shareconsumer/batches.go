package shareconsumer

import (
	"encoding/binary"
	"errors"
	"math"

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

// decode returns the records from offset first on, including control records, and stops after the batch that has
// offset last. An offset outside the damaged ranges has no other record, so it may be acknowledged as a gap.
//
// kgo gets one batch at a time. Given several, it stops at one that it cannot decompress, and returns no error if an
// earlier one had records: its own consumer would fetch the rest again. A share group has acquired the rest already.
func (d decoder) decode(raw []byte, first, last int64) (recs []*kgo.Record, damaged []damagedRange) {
	passed := first
	batches, isComplete := splitBatches(raw)
	for i := 0; i < len(batches) && passed <= last; i++ {
		fp, next := d.process(passed, batches[i])
		err := fp.Err
		if err == nil {
			recs = append(recs, fp.Records...)
			passed = next
			if next >= batches[i].endOffset() {
				continue
			}
			err = errCutShort
		}
		// The last offset in the header may itself be corrupt, so the range ends where the next batch begins.
		bad := damagedRange{passed, math.MaxInt64, err}
		if i+1 < len(batches) && batches[i+1].baseOffset() > passed {
			bad.last = batches[i+1].baseOffset() - 1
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

// process decodes a batch with kgo. next is the offset at which kgo has stopped.
func (d decoder) process(from int64, b rawBatch) (_ kgo.FetchPartition, next int64) {
	pr, topic, part := d.proto, d.partition.topic, d.partition.key.partition
	rp := kmsg.FetchResponseTopicPartition{Partition: part, RecordBatches: b}
	return kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
		KeepControlRecords: true, DisableCRCValidation: !d.checkCRC, Offset: from,
		IsolationLevel: kgo.ReadUncommitted(), Topic: topic, Partition: part,
	}, &rp, pr.cfg.decompressor, func(m kgo.FetchBatchMetrics) {
		if !d.callHooks {
			return
		}
		for _, h := range pr.hooks.onBatchRead {
			h.OnFetchBatchRead(pr.tc.BrokerMetadata(d.partition.node.id), topic, part, m)
		}
	})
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
