package txntest

import "github.com/twmb/franz-go/pkg/kmsg"

// handleOffsetForLeaderEpoch keeps consumers from rereading a partition from
// the start. After a leader change, a consumer requests the end offset of the
// old leader's epoch, which kfake reports as unknown until the new leader has
// written something.
func handleOffsetForLeaderEpoch(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.OffsetForLeaderEpochRequest)
	kresp, err := c.call(req)
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.OffsetForLeaderEpochResponse)
	for i := range resp.Topics {
		rt := &resp.Topics[i]
		for j := range rt.Partitions {
			rp := &rt.Partitions[j]
			if rp.ErrorCode != 0 || rp.EndOffset >= 0 {
				continue
			}
			requested := requestedEpoch(req, rt.Topic, rp.Partition)
			current, end, err := c.node.logEnd(rt.Topic, rp.Partition)
			if err != nil {
				return nil, hangup
			}
			if requested >= 0 && requested < current {
				rp.LeaderEpoch, rp.EndOffset = requested, end
			}
		}
	}
	return resp, respond
}

func requestedEpoch(req *kmsg.OffsetForLeaderEpochRequest, topic string, partition int32) int32 {
	for _, rt := range req.Topics {
		for _, rp := range rt.Partitions {
			if rt.Topic == topic && rp.Partition == partition {
				return rp.LeaderEpoch
			}
		}
	}
	return -1
}

// logEnd returns the leader epoch and the end offset of a partition, or -1 if the node
// does not lead it.
func (n *node) logEnd(topic string, partition int32) (epoch int32, end int64, err error) {
	req := kmsg.NewPtrListOffsetsRequest()
	req.Version = min(4, n.c.kfakeKeys[req.Key()].MaxVersion)
	req.ReplicaID = -1
	rt := kmsg.NewListOffsetsRequestTopic()
	rt.Topic = topic
	rp := kmsg.NewListOffsetsRequestTopicPartition()
	rp.Partition, rp.CurrentLeaderEpoch, rp.Timestamp = partition, -1, -1
	rt.Partitions = append(rt.Partitions, rp)
	req.Topics = append(req.Topics, rt)
	kresp, err := n.admin.call(req)
	if err != nil {
		return -1, -1, err
	}
	for _, rt := range kresp.(*kmsg.ListOffsetsResponse).Topics {
		for _, rp := range rt.Partitions {
			if rp.ErrorCode == 0 {
				return rp.LeaderEpoch, rp.Offset, nil
			}
		}
	}
	return -1, -1, nil
}
