package transport

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ErrLeaderMoved is returned by Fetch if the node is not the partition leader. Call
// RefreshTopics to find the new leader.
var ErrLeaderMoved = errors.New("the partition has moved to another leader")

// Position is where a Fetch begins to read.
type Position struct {
	Topic string
	// TopicID, if set, guards against reading a topic that was recreated under the same
	// name.
	TopicID   [16]byte
	Partition int32
	Offset    int64
}

// maxFetchBytes limits the size of a Fetch response, unless a single batch is larger.
const maxFetchBytes = 1 << 20

// Fetch reads one chunk of a partition from its leader and returns it with the next offset.
// It includes transaction markers and the records of open and aborted transactions. If no
// data is available, the broker blocks for up to wait.
func (c *Client) Fetch(ctx context.Context, leader int32, from Position, wait time.Duration) (kgo.FetchPartition, int64, error) {
	var none kgo.FetchPartition
	call := Call{
		Target: Node(leader),
		New: func() kmsg.Request {
			req := kmsg.NewPtrFetchRequest()
			req.MaxWaitMillis, req.MinBytes, req.MaxBytes = int32(wait/time.Millisecond), 1, maxFetchBytes
			rt := kmsg.NewFetchRequestTopic()
			rt.Topic, rt.TopicID = from.Topic, from.TopicID
			rp := kmsg.NewFetchRequestTopicPartition()
			rp.Partition, rp.FetchOffset, rp.PartitionMaxBytes = from.Partition, from.Offset, maxFetchBytes
			rt.Partitions = append(rt.Partitions, rp)
			req.Topics = append(req.Topics, rt)
			return req
		},
		Code: fetchCode,
	}
	const namesTopicsByID = 13
	if from.TopicID == [16]byte{} {
		call.MaxVersion = namesTopicsByID - 1
	} else {
		call.MinVersion = namesTopicsByID
	}
	res := c.lookup.Do(ctx, call)
	switch {
	case res.Class == ClassRefresh:
		return none, 0, errors.Join(ErrLeaderMoved, res.Err)
	case res.Err != nil:
		return none, 0, res.Err
	}
	for _, rt := range res.Resp.(*kmsg.FetchResponse).Topics {
		for i := range rt.Partitions {
			fp, next := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{
				KeepControlRecords: true, Offset: from.Offset, IsolationLevel: kgo.ReadUncommitted(),
				Topic: from.Topic, Partition: from.Partition,
			}, &rt.Partitions[i], kgo.DefaultDecompressor(), nil)
			return fp, next, fp.Err
		}
	}
	return none, 0, errors.New("the Fetch response does not include the partition")
}

func fetchCode(r kmsg.Response) (int16, string) {
	resp := r.(*kmsg.FetchResponse)
	if resp.ErrorCode != 0 {
		return resp.ErrorCode, ""
	}
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			return rp.ErrorCode, ""
		}
	}
	return 0, ""
}

// TxnMarker reports whether r is a transaction marker and, if so, whether it is a commit
// marker.
func TxnMarker(r *kgo.Record) (committed, ok bool) {
	if !r.Attrs.IsControl() || len(r.Key) < 4 {
		return false, false
	}
	kind := binary.BigEndian.Uint16(r.Key[2:])
	return kind == 1, kind <= 1
}
