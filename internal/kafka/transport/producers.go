package transport

import (
	"context"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// OpenTransactionStart returns the first offset of a producer's open transaction in a
// partition, or -1. The result comes from a request sent after the call began.
//
// The response lists all producers of the partition, so concurrent calls share a request.
// Otherwise a committer of 10,000 transactions would fetch 100 million entries.
func (c *Client) OpenTransactionStart(ctx context.Context, leader int32, topic string, partition int32, producerID int64) (int64, Result) {
	var producers []Producer
	res := c.lookup.Do(ctx, Call{
		Target:   Node(leader),
		SharedAs: fmt.Sprintf("producers of %s/%d", topic, partition),
		New:      func() kmsg.Request { return describeProducersRequest([]item{{topic, partition}}) },
		Code: func(r kmsg.Response) (int16, string) {
			for _, rt := range r.(*kmsg.DescribeProducersResponse).Topics {
				for _, rp := range rt.Partitions {
					producers = rp.ActiveProducers
					return rp.ErrorCode, ""
				}
			}
			return 0, ""
		},
	})
	return openStartOf(producers, producerID), res
}

// openStartOf returns the first offset of a producer's open transaction, or -1.
func openStartOf(producers []Producer, producerID int64) int64 {
	for i := range producers {
		if producers[i].ProducerID == producerID {
			return producers[i].CurrentTxnStartOffset
		}
	}
	return -1
}
