package shareconsumer

import (
	"context"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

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
// If a batch is not compressed, the Key and Value that Poll first returned point into the bytes that are decoded here,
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
		offsets := slices.Collect(maps.Keys(byOffset))
		d := decoder{proto: pr, partition: acq.partition, checkCRC: checkCRC}
		decoded, _ := d.decode(throughOffset(acq.raw.bytes, slices.Max(offsets)), slices.Min(offsets))
		for _, rec := range decoded {
			if r := byOffset[rec.Offset]; r != nil {
				rec.Context = acq.raw.contexts[rec.Offset] //nolint:fatcontext // each record has its own
				copies[r] = detached(rec)
			}
		}
	}
	return copies
}

// detached returns a copy of rec with its own memory. rec points into its whole decompressed batch, and kgo allocates
// a batch's records together. If each of many transactions kept a few such records, each would keep a whole batch.
func detached(rec *kgo.Record) *kgo.Record {
	own := *rec
	own.Key = slices.Clone(rec.Key)
	own.Value = slices.Clone(rec.Value)
	own.Headers = slices.Clone(rec.Headers)
	for i, h := range own.Headers {
		own.Headers[i].Value = slices.Clone(h.Value)
	}
	return &own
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
