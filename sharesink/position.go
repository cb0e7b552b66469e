package sharesink

import (
	"slices"

	"github.com/ktxn/ktxn/internal/door"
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
	read := slices.Clone(recs)
	var firsts []*shareconsumer.Record // of each consumer, since a task's error may name any records
	for _, rec := range recs {
		consumer := door.Of(rec)
		if consumer != nil && !slices.ContainsFunc(firsts, func(first *shareconsumer.Record) bool { return door.Of(first) == consumer }) {
			read, firsts = consumer.AsRead(read), append(firsts, rec)
		}
	}
	return read
}

// positionOf returns the position of a record that asRead has returned.
func positionOf(rec *shareconsumer.Record) position {
	return position{rec.TopicID, rec.Partition, rec.Offset}
}
