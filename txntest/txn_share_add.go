package txntest

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

func newAddShareAcksToTxn() kmsg.Request { return wire.NewAddShareAcksToTxnRequest() }

// handleAddShareAcksToTxn registers a share group with the coordinator for a client
// (KIP-1310). The nodes that stage acknowledgements register it again.
func handleAddShareAcksToTxn(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*wire.AddShareAcksToTxnRequest)
	resp := req.ResponseKind().(*wire.AddShareAcksToTxnResponse)
	code, err := c.mayStage(req.TransactionalID, req.GroupID)
	if code == 0 && err == nil {
		code, err = c.mayRead(req.Topics)
	}
	if err != nil {
		return nil, hangup
	}
	if code == 0 {
		var t *transaction
		t, code = c.takeHere(req.TransactionalID)
		switch {
		case t != nil:
			code = c.cluster.txns.join(t, registrationOf(req.TransactionalID, shareTxn{req.ProducerID, req.ProducerEpoch}, req.GroupID), nil)
			t.release()
		case code == 0:
			return nil, hangup
		}
	}
	resp.ErrorCode = code
	return resp, respond
}

// mayRead returns an error code if a topic does not exist or the client has no READ on it.
func (c *conn) mayRead(topics []wire.AddShareAcksToTxnRequestTopic) (code int16, err error) {
	// A fetch from an offset that does not exist: kfake checks the offset last.
	req := kmsg.NewPtrFetchRequest()
	req.Version, req.SessionEpoch, req.ReplicaID = 13, -1, -1
	for _, t := range topics {
		rt := kmsg.NewFetchRequestTopic()
		rt.TopicID = t.TopicID
		rp := kmsg.NewFetchRequestTopicPartition()
		rp.FetchOffset = 1 << 62
		rt.Partitions = append(rt.Partitions, rp)
		req.Topics = append(req.Topics, rt)
	}
	kresp, err := c.call(req)
	if err != nil {
		return 0, err
	}
	for _, t := range kresp.(*kmsg.FetchResponse).Topics {
		for _, p := range t.Partitions {
			switch p.ErrorCode {
			case kerr.TopicAuthorizationFailed.Code, kerr.UnknownTopicID.Code:
				return p.ErrorCode, nil
			}
		}
	}
	return 0, nil
}
