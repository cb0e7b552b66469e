package txntest

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// transactionEnded applies the outcome of a transaction to what it has staged. It is
// called once kfake has written the markers. The transaction is held, so it must not
// use the coordinator.
func (sg *shareGroups) transactionEnded(o txnOutcome) {
	sg.resolve(shareTxn{o.producer.id, o.producer.epoch}, o.commit)
	sg.waits.transactionEnded(o.transactionalID, o.commit)
}

func (sg *shareGroups) resolve(txn shareTxn, commit bool) {
	sg.each(func(g *shareGroup) {
		if !g.locks.hasStaged(txn) {
			return
		}
		g.apply(g.locks.resolve(txn, commit, g.now(), g.hasSession))
		if next := g.locks.nextExpiry(); !next.IsZero() {
			g.expireAt(next) // records returned to a member have locks that can expire again
		}
	})
}

// handleWriteTxnMarkers serves a request of brokers and admin tools. The proxy handles the markers
// for __share_group_state and __consumer_offsets, and kfake the others.
func handleWriteTxnMarkers(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.WriteTxnMarkersRequest)
	kresp, err := c.call(req)
	if err == nil && slices.Contains(faultnet.ErrorCodes(kresp), kerr.ClusterAuthorizationFailed.Code) && c.mayAlterCluster() {
		kresp, err = c.node.admin.call(req) // Kafka accepts ALTER too, kfake only CLUSTER_ACTION
	}
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.WriteTxnMarkersResponse)
	for i := range min(len(req.Markers), len(resp.Markers)) {
		m := req.Markers[i]
		for _, rt := range resp.Markers[i].Topics {
			for k := range rt.Partitions {
				switch rp := &rt.Partitions[k]; {
				case isOffsetsPartition(rt.Topic, rp.Partition) && rp.ErrorCode == 0:
					rp.ErrorCode = c.writeOffsetsMarker(rp.Partition, m)
				case rt.Topic == shareStateTopic && rp.ErrorCode == kerr.UnknownTopicOrPartition.Code: // kfake has no such topic
					rp.ErrorCode = 0
					c.cluster.share.resolve(c.cluster.producerOf(m), m.Committed)
				}
			}
		}
	}
	return resp, respond
}

// mayAlterCluster reports whether the client has ALTER on the cluster.
func (c *conn) mayAlterCluster() bool {
	req := kmsg.NewPtrMetadataRequest()
	req.Version = min(10, c.cluster.kfakeKeys[req.Key()].MaxVersion) // later versions lack the field
	req.Topics, req.IncludeClusterAuthorizedOperations = []kmsg.MetadataRequestTopic{}, true
	resp, err := c.call(req)
	return err == nil && resp.(*kmsg.MetadataResponse).AuthorizedOperations&(1<<kmsg.ACLOperationAlter) != 0
}

// producerOf returns the identity of the records that a marker applies to. With
// TV2 the marker's epoch is one higher.
func (c *Cluster) producerOf(m kmsg.WriteTxnMarkersRequestMarker) shareTxn {
	txn := shareTxn{m.ProducerID, m.ProducerEpoch}
	if c.txnVersion.Load() >= 2 {
		txn.epoch--
	}
	return txn
}
