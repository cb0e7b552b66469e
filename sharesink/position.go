package sharesink

import (
	"github.com/ktxn/ktxn/internal/link"
	"github.com/ktxn/ktxn/shareconsumer"
)

// position is where a record was read.
type position struct {
	topic     [16]byte
	partition int32
	offset    int64
}

// asRead returns records as they were read, with the same locks. A task that produces a record to
// another topic changes its topic, partition and offset.
func asRead(recs []*shareconsumer.Record) []*shareconsumer.Record {
	return link.AsRead(recs).([]*shareconsumer.Record)
}

// positionOf returns the position of a record that asRead has returned.
func positionOf(rec *shareconsumer.Record) position {
	return position{rec.TopicID, rec.Partition, rec.Offset}
}
