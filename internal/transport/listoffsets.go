package transport

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/request"
)

// ListOffsets returns a call that queries a leader for one offset per partition: the start
// offset for timestamp -2, or the end offset for -1.
func ListOffsets(leader int32, topic string, timestamp int64, partitions ...int32) Call {
	return Call{
		Target:     Node(leader),
		MinVersion: 5, // the first with OFFSET_NOT_AVAILABLE, for a new leader that is still behind
		New: func() kmsg.Request {
			return request.ListOffsets(timestamp, request.ReadUncommitted, request.Topic{Name: topic, Partitions: partitions})
		},
		Code: func(r kmsg.Response) (int16, string) {
			code, returned := int16(0), 0
			for _, t := range r.(*kmsg.ListOffsetsResponse).Topics {
				returned += len(t.Partitions)
				for _, p := range t.Partitions {
					code = WorseCode(keyListOffsets, code, p.ErrorCode)
				}
			}
			if code == 0 && returned < len(partitions) {
				code = kerr.UnknownServerError.Code
			}
			return code, ""
		},
	}
}
