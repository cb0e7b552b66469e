package txnloop

import (
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
	"github.com/ktxn/ktxn/internal/recordsize"
	"github.com/ktxn/ktxn/internal/txn/writer"
)

// copyInput returns the copies of the input that the handler gets. It also collects their topics in t.topics.
func (t *Tx) copyInput() []*kgo.Record {
	t.copies = copyRecords(t.read)
	t.topics = t.one.topics[:0]
	given := make([]*kgo.Record, len(t.copies)) // the handler may keep it, so it must not be a part of t
	for i := range t.copies {
		r := &t.copies[i]
		kgocompat.DisableRecycle(r)
		given[i] = r
		if !t.oneTopic && r.Topic != "" && !slices.Contains(t.topics, r.Topic) {
			t.topics = append(t.topics, r.Topic)
		}
	}
	return given
}

// copyRecords returns copies that share no memory with the records, in three allocations.
func copyRecords(recs []*kgo.Record) []kgo.Record {
	size, headerCount := 0, 0
	for _, r := range recs {
		size += bytesOf(r)
		headerCount += len(r.Headers)
	}
	copies := make([]kgo.Record, len(recs))
	bytes := make([]byte, size)
	headers := make([]kgo.RecordHeader, headerCount)
	for i, r := range recs {
		copyRecord(&copies[i], r, &bytes, &headers)
	}
	return copies
}

// copyRecord copies r to another record. It takes the memory from the starts of bytes and headers, which must have room.
func copyRecord(to, r *kgo.Record, bytes *[]byte, headers *[]kgo.RecordHeader) {
	*to = *r
	to.Key = copyInto(bytes, r.Key)
	to.Value = copyInto(bytes, r.Value)
	to.Headers = copyInto(headers, r.Headers)
	for i, h := range r.Headers {
		to.Headers[i].Value = copyInto(bytes, h.Value)
	}
}

// maxDetachedTogether limits the size of the records that share their memory. One that waits keeps the others alive, which
// the buffer does not count.
const maxDetachedTogether = 16 << 10

// detach returns copies that do not keep the records' fetch responses in memory.
func detach(recs []*kgo.Record) []*kgo.Record {
	detached := make([]*kgo.Record, 0, len(recs))
	for len(recs) > 0 {
		n := countFitting(recs, maxDetachedTogether)
		copies := copyRecords(recs[:n])
		for i := range copies {
			detached = append(detached, &copies[i])
			for j, h := range copies[i].Headers {
				copies[i].Headers[j].Key = strings.Clone(h.Key)
			}
		}
		recs = recs[n:]
	}
	return detached
}

// countFitting returns how many of the first records fit in some bytes, but at least one.
func countFitting(recs []*kgo.Record, bytes int) int {
	for i, r := range recs {
		bytes -= int(recordsize.Of(r))
		if bytes < 0 {
			return max(1, i)
		}
	}
	return len(recs)
}

// copyInto copies s to the start of free, and removes that part from free. An append to the copy does not touch
// what follows it. nil stays nil, because a nil value deletes its key.
func copyInto[T any](free *[]T, s []T) []T {
	if s == nil {
		return nil
	}
	n := copy(*free, s)
	copied := (*free)[:n:n]
	*free = (*free)[n:]
	return copied
}

// bytesOf returns how many bytes copyRecord needs for r.
func bytesOf(r *kgo.Record) int {
	n := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		n += len(h.Value)
	}
	return n
}

// snapshots copies the records that a call produces. It allocates for several records at a time, and its fields hold
// the memory that is still unused.
type snapshots struct {
	records []kgo.Record
	headers []kgo.RecordHeader
	bytes   []byte
}

const (
	maxSnapshotRecords = 128
	maxSnapshotBytes   = 32 << 10
)

// take copies r. If it has to allocate, it does so for up to n such records.
func (s *snapshots) take(r *kgo.Record, n int) *kgo.Record {
	n = max(1, min(n, maxSnapshotRecords))
	if len(s.records) == 0 {
		s.records = make([]kgo.Record, n)
	}
	if s.headers == nil || len(s.headers) < len(r.Headers) {
		s.headers = make([]kgo.RecordHeader, n*len(r.Headers))
	}
	if size := bytesOf(r); s.bytes == nil || len(s.bytes) < size {
		fitting := maxSnapshotBytes / max(1, size) // how many records of this size fit in one allocation
		s.bytes = make([]byte, size*max(1, min(n, fitting)))
	}
	c := &s.records[0]
	s.records = s.records[1:]
	copyRecord(c, r, &s.bytes, &s.headers)
	return c
}

// promiseFor returns the promise for a snapshot of r. That copies to r the fields that the producer has set in the
// snapshot, and then calls the handler's promise with r. supplied is nil if the program has chosen r's Context.
func promiseFor(r *kgo.Record, promise func(*kgo.Record, error), supplied *writer.SuppliedContext) func(*kgo.Record, error) {
	if promise == nil {
		return nil
	}
	return func(written *kgo.Record, err error) {
		r.Topic = written.Topic
		r.Partition = written.Partition
		r.Offset = written.Offset
		r.Timestamp = written.Timestamp
		r.Attrs = written.Attrs
		r.ProducerID = written.ProducerID
		r.ProducerEpoch = written.ProducerEpoch
		r.LeaderEpoch = written.LeaderEpoch
		// Hooks may have added a trace to these two.
		r.Headers = slices.Clone(written.Headers)
		r.Context = written.Context
		supplied.Remember()
		promise(r, err)
	}
}
