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
		c := &copies[i]
		*c = *r
		c.Key, c.Value, c.Headers = copyInto(&bytes, r.Key), copyInto(&bytes, r.Value), copyInto(&headers, r.Headers)
		for j, h := range r.Headers {
			c.Headers[j].Value = copyInto(&bytes, h.Value)
		}
	}
	return copies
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
