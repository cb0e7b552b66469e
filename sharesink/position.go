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
	// A task's error may name the records of any task, and only a record's own consumer knows how it was read.
	var firsts []*shareconsumer.Record // the first record of each consumer that has been asked
	for _, rec := range recs {
		consumer := door.Of(rec)
		hasSameConsumer := func(first *shareconsumer.Record) bool { return door.Of(first) == consumer }
		if consumer != nil && !slices.ContainsFunc(firsts, hasSameConsumer) {
			read = consumer.AsRead(read)
			firsts = append(firsts, rec)
		}
	}
	return read
}

// positionOf returns the position of a record that asRead has returned.
func positionOf(rec *shareconsumer.Record) position {
	return position{rec.TopicID, rec.Partition, rec.Offset}
}
