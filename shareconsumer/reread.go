package shareconsumer

import (
	"context"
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

// keepContext follows the hooks for a fetched record.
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
// are left out. c.mu is not held.
func (c *Consumer) reread(recs []*lockedRecord, checkCRC bool) map[*lockedRecord]*kgo.Record {
	copies := make(map[*lockedRecord]*kgo.Record, len(recs))
	byAcquisition := make(map[*acquisition]map[int64]*lockedRecord)
	for _, r := range recs {
		if byAcquisition[r.from] == nil {
			byAcquisition[r.from] = make(map[int64]*lockedRecord)
		}
		byAcquisition[r.from][r.offset] = r
	}
	for acq, byOffset := range byAcquisition {
		decoded, _ := decoder{c: c, partition: acq.partition, checkCRC: checkCRC}.decode(acq.raw)
		for _, rec := range decoded {
			if r := byOffset[rec.Offset]; r != nil {
				rec.Context = acq.raw.contexts[rec.Offset] //nolint:fatcontext // each record has its own
				copies[r] = rec
			}
		}
	}
	return copies
}

// asRead returns recs with each of c's records as it was fetched, with the same lock.
func (c *Consumer) asRead(recs []*Record) []*Record {
	var locked []*lockedRecord
	for _, r := range recs {
		if r.consumer() == c {
			locked = append(locked, r.lock)
		}
	}
	result, copies := slices.Clone(recs), c.reread(locked, false)
	for i, r := range recs {
		if r != nil && copies[r.lock] != nil {
			rec := r.lock.forApplication(copies[r.lock])
			result[i] = &rec
		}
	}
	return result
}

// consumer returns nil if r is nil or did not come from Poll.
func (r *Record) consumer() *Consumer {
	if r == nil || r.lock == nil {
		return nil
	}
	return r.lock.from.c
}
