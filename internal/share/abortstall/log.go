package abortstall

import (
	"context"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
)

// Batch is the offsets of a record batch.
type Batch struct{ First, Last int64 }

// AbortedBatchAt returns the batch at an offset, or the next one if compaction has removed that. isAborted is false if the
// batch is committed, is a marker, or is not below the last stable offset.
func AbortedBatchAt(ctx context.Context, tc *transport.Client, leader int32, part Partition, offset int64) (_ Batch, isAborted bool, _ error) {
	rp, err := tc.FetchCommitted(ctx, leader, transport.Position{Topic: part.Topic, TopicID: part.TopicID, Partition: part.Index, Offset: offset}, true)
	if err != nil || len(rp.RecordBatches) == 0 {
		return Batch{}, false, err
	}
	var first query.Batch
	if err := first.ReadFrom(rp.RecordBatches); err != nil {
		return Batch{}, false, err
	}
	return Batch{first.FirstOffset, first.NextOffset() - 1}, first.IsAborted(rp), nil
}

// StableEnds returns the last stable offsets of a leader's partitions, in one request. It leaves out those with an error.
func StableEnds(ctx context.Context, tc *transport.Client, leader int32, parts []Partition) (map[Partition]int64, error) {
	indexes := make(map[string][]int32)
	ids := make(map[string][16]byte)
	for _, part := range parts {
		indexes[part.Topic] = append(indexes[part.Topic], part.Index)
		ids[part.Topic] = part.TopicID
	}
	res := tc.Lookup().Do(ctx, transport.Call{
		Target: transport.Node(leader),
		New: func() kmsg.Request {
			return request.ListOffsets(request.Latest, request.ReadCommitted, request.Topics(indexes)...)
		},
		StopIf: func(transport.Result) bool { return true },
	})
	if res.Err != nil {
		return nil, res.Err
	}
	ends := make(map[Partition]int64, len(parts))
	for _, rt := range res.Resp.(*kmsg.ListOffsetsResponse).Topics {
		for _, rp := range rt.Partitions {
			if rp.ErrorCode == 0 {
				ends[Partition{rt.Topic, ids[rt.Topic], rp.Partition}] = rp.Offset
			}
		}
	}
	return ends, nil
}

// DeliversAborted reports whether a group is known to have read_uncommitted. Its start offset then rests on an aborted
// record for as long as a member works on that record.
func DeliversAborted(ctx context.Context, group groupconfig.Reader) bool {
	level, err := group.IsolationLevel(ctx)
	return err == nil && level == groupconfig.ReadUncommitted
}
