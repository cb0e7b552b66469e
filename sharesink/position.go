package sharesink

import "github.com/ktxn/ktxn/shareconsumer"

// position is where a record was read.
type position struct {
	topic     [16]byte
	partition int32
	offset    int64
}

// positionOf returns the position of a record that loop.AsRead has returned.
func positionOf(rec *shareconsumer.Record) position {
	return position{rec.TopicID, rec.Partition, rec.Offset}
}
