package txnloop

import (
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

// copyInput returns the records for the handler.
func (t *Tx) copyInput() []*kgo.Record {
	t.copies = copyRecords(t.read)
	given := make([]*kgo.Record, len(t.copies))
	for i := range given {
		given[i] = &t.copies[i]
		if topic := given[i].Topic; !t.oneTopic && topic != "" && !slices.Contains(t.topics, topic) {
			t.topics = append(t.topics, topic)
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
	copies, bytes, headers := make([]kgo.Record, len(recs)), make([]byte, size), make([]kgo.RecordHeader, headerCount)
	for i, r := range recs {
		copyRecord(&copies[i], r, &bytes, &headers)
	}
	return copies
}

func copyRecord(to, r *kgo.Record, bytes *[]byte, headers *[]kgo.RecordHeader) {
	*to = *r
	to.Key, to.Value, to.Headers = copyInto(bytes, r.Key), copyInto(bytes, r.Value), copyInto(headers, r.Headers)
	for i, h := range r.Headers {
		to.Headers[i].Value = copyInto(bytes, h.Value)
	}
}

// detach returns copies that do not keep the records' fetch responses in memory.
func detach(recs []*kgo.Record) []*kgo.Record {
	copies := copyRecords(recs)
	detached := make([]*kgo.Record, len(copies))
	for i := range copies {
		detached[i] = &copies[i]
		for j, h := range copies[i].Headers {
			copies[i].Headers[j].Key = strings.Clone(h.Key)
		}
	}
	return detached
}

// copyInto copies s to the beginning of free, and takes that off. An append to the copy does not touch
// what follows it. nil stays nil: a value that is nil deletes its key.
func copyInto[T any](free *[]T, s []T) []T {
	if s == nil {
		return nil
	}
	n := copy(*free, s)
	s, *free = (*free)[:n:n], (*free)[n:]
	return s
}

func bytesOf(r *kgo.Record) int {
	n := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		n += len(h.Value)
	}
	return n
}

// snapshots copies the records that a call produces. It allocates for several at a time.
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
		s.bytes = make([]byte, size*max(1, min(n, maxSnapshotBytes/max(1, size))))
	}
	c := &s.records[0]
	s.records = s.records[1:]
	copyRecord(c, r, &s.bytes, &s.headers)
	return c
}

// promiseFor returns the promise for a snapshot of r. It gives r what the producer has set.
func promiseFor(r *kgo.Record, promise func(*kgo.Record, error)) func(*kgo.Record, error) {
	if promise == nil {
		return nil
	}
	return func(written *kgo.Record, err error) {
		r.Topic, r.Partition, r.Offset, r.Timestamp = written.Topic, written.Partition, written.Offset, written.Timestamp
		r.Attrs, r.ProducerID, r.ProducerEpoch, r.LeaderEpoch = written.Attrs, written.ProducerID, written.ProducerEpoch, written.LeaderEpoch
		r.Headers, r.Context = slices.Clone(written.Headers), written.Context // hooks may have added a trace
		promise(r, err)
	}
}
