package query

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// ListOffsetsCall returns a call that queries a leader for one offset per partition. timestamp may be
// [request.Earliest] or [request.Latest]. The call fails if any partition fails.
func ListOffsetsCall(leader int32, topic string, timestamp int64, isolation int8, partitions ...int32) transport.Call {
	return transport.Call{
		Target:     transport.Node(leader),
		MinVersion: 5, // the first with OFFSET_NOT_AVAILABLE, for a new leader that is still behind
		New: func() kmsg.Request {
			return request.ListOffsets(timestamp, isolation, request.Topic{Name: topic, Partitions: partitions})
		},
		Code: func(r kmsg.Response) (int16, string) {
			code, returned := int16(0), 0
			for _, t := range r.(*kmsg.ListOffsetsResponse).Topics {
				returned += len(t.Partitions)
				for _, p := range t.Partitions {
					code = transport.WorseCode(int16(kmsg.ListOffsets), code, p.ErrorCode)
				}
			}
			if code == 0 && returned < len(partitions) {
				code = kerr.UnknownServerError.Code
			}
			return code, ""
		},
	}
}

// OffsetsOf reads the response to a [ListOffsetsCall], by partition.
func OffsetsOf(resp kmsg.Response) map[int32]int64 {
	offsets := make(map[int32]int64)
	for _, t := range resp.(*kmsg.ListOffsetsResponse).Topics {
		for _, p := range t.Partitions {
			offsets[p.Partition] = p.Offset
		}
	}
	return offsets
}

// Offset sends a [ListOffsetsCall] for one partition. The offset is -1 if the call fails, or if every
// record is older than timestamp.
func Offset(ctx context.Context, tc *transport.Client, leader int32, topic string, partition int32, timestamp int64, isolation int8) (int64, transport.Result) {
	res := tc.Lookup().Do(ctx, ListOffsetsCall(leader, topic, timestamp, isolation, partition))
	if res.Err == nil {
		for _, offset := range OffsetsOf(res.Resp) {
			return offset, res
		}
	}
	return -1, res
}
