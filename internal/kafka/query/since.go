package query

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// FirstSince returns the offset of the first record whose timestamp is at least millis, or -1 if the leader finds none.
//
// -1 does not prove that there is none. Kafka searches only the first segment that looks recent enough, and dates a
// segment that compaction has emptied by its file. It then finds nothing, although the later segments have such records.
func (r Reader) FirstSince(ctx context.Context, partition int32, millis int64) (int64, error) {
	return r.listOffset(ctx, partition, millis, request.ReadUncommitted)
}

// TimeBefore returns the timestamp of the batch just before an offset, in Unix milliseconds. It fetches only that batch,
// and returns -1 if the log does not have it.
func (r Reader) TimeBefore(ctx context.Context, partition int32, offset int64) (millis int64, _ error) {
	var fetched *kmsg.FetchResponseTopicPartition
	err := r.atLeader(ctx, partition, func(ctx context.Context, leader int32) (retry bool, err error) {
		fetched, err = FetchCommitted(ctx, r.tc, leader, transport.Position{Topic: r.Name, Partition: partition, Offset: offset - 1}, true)
		return errors.Is(err, transport.ErrLeaderMoved), err
	})
	if errors.Is(err, kerr.OffsetOutOfRange) {
		return -1, nil
	} else if err != nil {
		return -1, err
	}
	var batch kmsg.RecordBatch
	hasBatch := batch.ReadFrom(fetched.RecordBatches) == nil
	if !hasBatch || batch.FirstOffset >= offset {
		return -1, nil
	}
	return batch.MaxTimestamp, nil
}

// ScanSince is like [Reader.FirstSince], but reads the committed records between two offsets to find the first one. If
// there is none, or it fails, it returns how far it has read.
func (r Reader) ScanSince(ctx context.Context, partition int32, from, to, millis int64) (offset int64, _ error) {
	isRecent := func(r *kgo.Record) bool { return r.Timestamp.UnixMilli() >= millis }
	for offset = from; offset < to; {
		chunkStart := offset
		isFound := false
		err := r.Read(ctx, partition, chunkStart, chunkStart+1, func(records []*kgo.Record, next int64) {
			offset = next
			if i := slices.IndexFunc(records, isRecent); i >= 0 {
				offset = records[i].Offset
				isFound = true
			}
		})
		isAtOpenTransaction := offset == chunkStart
		if err != nil || isFound || isAtOpenTransaction {
			return offset, err
		}
	}
	return offset, nil
}
