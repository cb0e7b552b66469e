package txntest

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// transactionEnded applies the outcome of a transaction to what it has staged. It is
// called once kfake has written the markers. The transaction is held, so it must not
// use the coordinator.
func (sg *shareGroups) transactionEnded(o txnOutcome) {
	sg.resolve(shareTxn{o.producer.id, o.producer.epoch}, o.commit)
	sg.waits.transactionEnded(o.transactionalID)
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

// handleWriteTxnMarkers serves a request that brokers send each other. The proxy
// handles the markers for __share_group_state, and kfake the others.
func handleWriteTxnMarkers(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.WriteTxnMarkersRequest)
	kresp, err := c.call(req)
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.WriteTxnMarkersResponse)
	for i := range min(len(req.Markers), len(resp.Markers)) {
		m := req.Markers[i]
		for j := range resp.Markers[i].Topics {
			t := &resp.Markers[i].Topics[j]
			if t.Topic != shareStateTopic {
				continue
			}
			for k := range t.Partitions {
				if t.Partitions[k].ErrorCode == kerr.UnknownTopicOrPartition.Code { // kfake has no such topic
					t.Partitions[k].ErrorCode = 0
					c.cluster.share.resolve(c.cluster.producerOf(m), m.Committed)
				}
			}
		}
	}
	return resp, respond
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
