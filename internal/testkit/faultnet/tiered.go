package faultnet

import "github.com/twmb/franz-go/pkg/kmsg"

// EmptyFetches returns a fault that removes the records from the responses to the Fetch requests that match. Kafka
// responds like that while tiered storage is slow, and if compaction has removed the log's last records.
func EmptyFetches(times int, matches func(*kmsg.FetchRequest) bool) Fault {
	return Fault{
		Key: int16(kmsg.Fetch), Node: Any, Times: times, Action: Rewrite,
		Match: func(r Request) bool {
			req, _ := r.Decode()
			fetch, ok := req.(*kmsg.FetchRequest)
			return ok && matches(fetch)
		},
		Edit: func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.FetchResponse).Topics[0].Partitions[0].RecordBatches = nil
		},
	}
}

// TieredBelow returns a fault with which a leader reports that its own disk begins at an offset.
func TieredBelow(offset int64) Fault {
	const earliestLocal = -4
	return Fault{
		Key: int16(kmsg.ListOffsets), Node: Any, Times: Forever, Action: Rewrite,
		Match: func(r Request) bool {
			req, _ := r.Decode()
			list, ok := req.(*kmsg.ListOffsetsRequest)
			return ok && list.Topics[0].Partitions[0].Timestamp == earliestLocal
		},
		Edit: func(_ kmsg.Request, resp kmsg.Response) {
			resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset = offset
		},
	}
}
