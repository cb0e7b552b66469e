package shareconsumer

import (
	"context"
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// decodedPartition holds the records that a fetch acquired from a partition.
type decodedPartition struct {
	recs []lockedRecord
	raw  rawRecords
	gaps []ackRange       // acquired offsets without a record, and those that cannot be read
	errs []PartitionError // one for each range of offsets that cannot be read

	// markers has the offsets of the fetched transaction markers, and is collected only with DeadLetterDropped. No claim
	// lists a marker, so its offset looks like that of a dropped record. The finder remembers these offsets, so that
	// its search for dropped records need not fetch them again.
	markers []int64
}

// decodeFetch decodes the records of a response and calls the hooks for them. mu is not
// held.
func (pr *protocol) decodeFetch(f *flight, resp *kmsg.ShareFetchResponse) {
	if resp.ErrorCode != 0 {
		return
	}
	lock := f.lockGranted(resp.AcquisitionLockTimeoutMillis)
	f.decoded = make(map[partitionKey]*decodedPartition)
	for _, rt := range resp.Topics {
		for i := range rt.Partitions {
			rp := &rt.Partitions[i]
			key := partitionKey{rt.TopicID, rp.Partition}
			p := f.before[key].partition
			hasRecords := rp.ErrorCode == 0 && len(rp.AcquiredRecords) > 0
			if p != nil && hasRecords {
				f.decoded[key] = pr.decodePartition(p, rp, f.locksFrom.Add(lock))
			}
		}
	}
	if len(pr.hooks.onBuffered) == 0 {
		return
	}
	for _, got := range f.decoded {
		for i := range got.recs {
			pr.hooks.buffered(got.recs[i].record)
			got.raw.keepContext(got.recs[i].record)
		}
	}
}

// decodePartition decodes the records that the fetch acquired. Brokers send whole batches,
// which may contain other records and may lack some of the acquired offsets.
func (pr *protocol) decodePartition(p *sharePartition, rp *kmsg.ShareFetchResponseTopicPartition, deadline time.Time) *decodedPartition {
	raw := rawRecords{bytes: rp.Records, first: rp.AcquiredRecords[0].FirstOffset}
	recs, damaged := decoder{proto: pr, partition: p, checkCRC: true, callHooks: true}.decode(raw)
	got := &decodedPartition{recs: make([]lockedRecord, 0, len(recs)), raw: raw}
	i := 0
	for _, a := range rp.AcquiredRecords {
		next := a.FirstOffset // the first acquired offset that is neither a record nor a gap yet
		for ; i < len(recs) && recs[i].Offset <= a.LastOffset; i++ {
			r := recs[i]
			if r.Attrs.IsControl() && pr.txns.wantMarkers() {
				got.markers = append(got.markers, r.Offset)
			}
			if r.Offset < next || r.Attrs.IsControl() {
				continue // not acquired; or the marker of a transaction, which is acknowledged as a gap
			}
			got.addGaps(p, next, r.Offset-1, damaged)
			next = r.Offset + 1
			got.recs = append(got.recs, lockedRecord{offset: r.Offset, record: r, deadline: deadline, deliveryCount: a.DeliveryCount})
		}
		got.addGaps(p, next, a.LastOffset, damaged)
	}
	return got
}

// addGaps acknowledges acquired offsets that have no record. The offsets of damaged batches
// are rejected and reported.
func (got *decodedPartition) addGaps(p *sharePartition, first, last int64, damaged []damagedRange) {
	for _, d := range damaged {
		if first > last {
			return
		}
		if d.last < first || d.first > last {
			continue
		}
		if d.first > first {
			got.gaps = append(got.gaps, ackRange{first: first, last: d.first - 1})
		}
		a := ackRange{first: max(first, d.first), last: min(d.last, last), status: kgo.AckReject}
		got.gaps = append(got.gaps, a)
		got.errs = append(got.errs, PartitionError{p.topic, p.key.partition, &CorruptRecordsError{a.first, a.last, d.err}})
		first = a.last + 1
	}
	if first <= last {
		got.gaps = append(got.gaps, ackRange{first: first, last: last})
	}
}

// damagedRange covers the offsets of a corrupt batch and any that it makes unreachable.
type damagedRange struct {
	first, last int64
	err         error
}

var errIncomplete = errors.New("the record batches are incomplete")

// decoder decodes the record batches of a partition. It is used without mu, and reads only
// immutable fields of the consumer and the partition.
type decoder struct {
	proto     *protocol
	partition *sharePartition
	checkCRC  bool
	callHooks bool
}

// decode returns the records from raw.first on, including control records, and the ranges of offsets
// that cannot be read.
func (d decoder) decode(raw rawRecords) ([]*kgo.Record, []damagedRange) {
	from := raw.first
	batches, complete := splitBatches(raw.bytes)
	fp := d.process(from, raw.bytes)
	recs := fp.Records
	var damaged []damagedRange
	if fp.Err != nil {
		// kgo stops at a corrupt batch. Later batches are intact, so decode them one by one.
		recs = nil
		for i, b := range batches {
			fp := d.process(from, b)
			if fp.Err == nil {
				recs = append(recs, fp.Records...)
				continue
			}
			// The last offset in the header may itself be corrupt, so the range ends where the next
			// batch begins.
			bad := damagedRange{baseOffset(b), math.MaxInt64, fp.Err}
			if i+1 < len(batches) && baseOffset(batches[i+1]) > bad.first {
				bad.last = baseOffset(batches[i+1]) - 1
			}
			damaged = append(damaged, bad)
		}
	}
	if !complete {
		// A full fetch may end in the middle of a batch, but then the broker has not acquired
		// that batch, and addGaps finds none of its offsets in this range.
		if n := len(batches); n > 0 {
			from = endOffset(batches[n-1])
		}
		damaged = append(damaged, damagedRange{from, math.MaxInt64, errIncomplete})
	}
	return recs, damaged
}

// splitBatches returns the complete batches and whether they cover all of raw.
func splitBatches(raw []byte) (batches [][]byte, complete bool) {
	for len(raw) > 0 {
		if len(raw) < batchHeader {
			return batches, false
		}
		size := int(int32(binary.BigEndian.Uint32(raw[8:]))) + 12
		if size < batchHeader || size > len(raw) {
			return batches, false
		}
		batches = append(batches, raw[:size])
		raw = raw[size:]
	}
	return batches, true
}

// batchHeader is the size of a batch without records.
const batchHeader = 61

func baseOffset(batch []byte) int64 { return int64(binary.BigEndian.Uint64(batch)) }

// endOffset returns the offset after the batch, according to its header.
func endOffset(batch []byte) int64 {
	return baseOffset(batch) + int64(int32(binary.BigEndian.Uint32(batch[23:]))) + 1
}

// process decodes batches with kgo.
func (d decoder) process(from int64, raw []byte) kgo.FetchPartition {
	pr, topic, part := d.proto, d.partition.topic, d.partition.key.partition
	rp := kmsg.NewFetchResponseTopicPartition()
	rp.Partition, rp.RecordBatches = part, raw
	fp, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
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
	return fp
}

// rawRecords holds a partition's record batches as fetched. They are decoded again when a
// record must be returned a second time, since the application may have modified its copy.
// That is rare, whereas copying every record up front would cost a fifth of a core at a
// million records per second.
type rawRecords struct {
	bytes []byte
	first int64 // first acquired offset
	// contexts has what the fetch hooks have set, by offset, so that a copy stays in its record's trace.
	// It is complete before another goroutine gets the records.
	contexts map[int64]context.Context
}

// keepContext saves the context that the fetch hooks have set on r, if any, for later copies of r.
func (raw *rawRecords) keepContext(r *kgo.Record) {
	if r.Context == nil {
		return
	}
	if raw.contexts == nil {
		raw.contexts = make(map[int64]context.Context)
	}
	// A hook may cancel the context when the record is polled.
	raw.contexts[r.Offset] = context.WithoutCancel(r.Context) //nolint:fatcontext // each record has its own
}

// reread returns fresh copies of records as they were fetched.
//
// If a batch is not compressed, Key and Value point into the bytes that are decoded here,
// and an application may have written into them. With checkCRC, the records of such a batch
// are left out. mu is not held.
func (pr *protocol) reread(recs []*lockedRecord, checkCRC bool) map[*lockedRecord]*kgo.Record {
	copies := make(map[*lockedRecord]*kgo.Record, len(recs))
	byAcquisition := make(map[*acquisition]map[int64]*lockedRecord)
	for _, r := range recs {
		if byAcquisition[r.from] == nil {
			byAcquisition[r.from] = make(map[int64]*lockedRecord)
		}
		byAcquisition[r.from][r.offset] = r
	}
	for acq, byOffset := range byAcquisition {
		decoded, _ := decoder{proto: pr, partition: acq.partition, checkCRC: checkCRC}.decode(acq.raw)
		for _, rec := range decoded {
			if r := byOffset[rec.Offset]; r != nil {
				rec.Context = acq.raw.contexts[rec.Offset] //nolint:fatcontext // each record has its own
				copies[r] = rec
			}
		}
	}
	return copies
}

// asRead returns a copy of recs in which each record of this consumer is replaced by a fresh copy of
// what was fetched. The fresh record shares the lock of the one that it replaces.
func (pr *protocol) asRead(recs []*Record) []*Record {
	var locked []*lockedRecord
	for _, r := range recs {
		if r.fetchedBy() == pr {
			locked = append(locked, r.lock)
		}
	}
	result := slices.Clone(recs)
	copies := pr.reread(locked, false)
	for i, r := range recs {
		if r != nil && copies[r.lock] != nil {
			rec := r.lock.forApplication(copies[r.lock])
			result[i] = &rec
		}
	}
	return result
}
