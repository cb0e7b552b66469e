package txntest

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// handleAddPartitionsToTxn serves producers before TV2. Only brokers send v4
// and later.
func handleAddPartitionsToTxn(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.AddPartitionsToTxnRequest)
	if req.Version >= 4 {
		return nil, pass
	}
	return c.addToTxn(req, req.TransactionalID, &req.ProducerID, &req.ProducerEpoch)
}

func handleAddOffsetsToTxn(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.AddOffsetsToTxnRequest)
	return c.addToTxn(req, req.TransactionalID, &req.ProducerID, &req.ProducerEpoch)
}

// recordWork records that kfake has added something to the transaction. Group
// offsets are written to a partition of __consumer_offsets, which does not
// exist in kfake.
func (co *coordinator) recordWork(t *transaction, req kmsg.Request) {
	switch req := req.(type) {
	case *kmsg.AddOffsetsToTxnRequest:
		t.addGroup(req.Group)
		co.addPartitions(t, offsetsTopic, groupPartition(req.Group))
	case *kmsg.TxnOffsetCommitRequest:
		t.addGroup(req.Group)
		co.addPartitions(t, offsetsTopic, groupPartition(req.Group))
	default:
		co.begin(t)
	}
}

const offsetsTopic = "__consumer_offsets"

// addToTxn forwards a request that adds partitions or offsets to a transaction.
// id, pid and epoch are fields of req.
func (c *conn) addToTxn(req kmsg.Request, id string, pid *int64, epoch *int16) (kmsg.Response, action) {
	t, code := c.takeHere(id)
	switch {
	case t == nil && code == 0:
		return nil, hangup
	case t == nil:
		return c.reject(req, code)
	}
	defer t.release()
	who := identity{*pid, *epoch}
	if code := t.checkWork(who); code != 0 {
		return c.reject(req, code)
	}
	if t.kfakeNode != c.node.id { // the client may have more permissions there; see loginTo
		resp, denied, err := c.denied(req)
		switch {
		case err != nil:
			return nil, hangup
		case denied:
			return resp, respond
		}
		*pid, *epoch = who.id, who.epoch // denied has changed them
	}
	resp, err := c.callNode(t.kfakeNode, req)
	if err != nil {
		return nil, hangup
	}
	if hasSuccess(resp) {
		c.cluster.txns.recordWork(t, req)
	}
	return resp, respond
}

// reject responds with code, or with kfake's error if the client lacks an ACL,
// because Kafka checks ACLs first.
func (c *conn) reject(req kmsg.Request, code int16) (kmsg.Response, action) {
	resp, denied, err := c.denied(req)
	switch {
	case err != nil:
		return nil, hangup
	case denied:
		return resp, respond
	}
	return faultnet.ErrorResponse(req, code), respond
}

// denied reports whether the client lacks the ACLs for a request. It sends the
// request with an invalid identity and checks whether kfake returns any other
// error.
func (c *conn) denied(req kmsg.Request) (resp kmsg.Response, denied bool, err error) {
	switch req := req.(type) {
	case *kmsg.AddPartitionsToTxnRequest:
		req.ProducerID, req.ProducerEpoch = -1, -1
	case *kmsg.AddOffsetsToTxnRequest:
		req.ProducerID, req.ProducerEpoch = -1, -1
	case *kmsg.TxnOffsetCommitRequest:
		req.ProducerID, req.ProducerEpoch = -1, -1
	}
	if resp, err = c.call(req); err != nil {
		return nil, false, err
	}
	denied = slices.ContainsFunc(faultnet.ErrorCodes(resp), func(code int16) bool {
		return code != 0 && code != kerr.NotCoordinator.Code && code != kerr.InvalidProducerIDMapping.Code
	})
	return resp, denied, nil
}

// handleTxnOffsetCommit acts as the group coordinator, which verifies the
// request with the transaction coordinator.
func handleTxnOffsetCommit(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.TxnOffsetCommitRequest)
	if c.node.lostGroup(req.Group) {
		return c.reject(req, kerr.NotCoordinator.Code)
	}
	co := c.cluster.txns
	t := co.take(req.TransactionalID)
	if t == nil {
		return nil, hangup
	}
	defer t.release()
	registers := req.Version >= 5
	code := t.checkWork(identity{req.ProducerID, req.ProducerEpoch})
	if code != 0 && c.cluster.acceptLateOffsets(req) {
		return faultnet.ErrorResponse(req, 0), respond
	}
	switch {
	case code == kerr.ProducerFenced.Code:
		code = kerr.InvalidProducerEpoch.Code // a group coordinator translates the code
	case code == 0 && registers && c.cluster.txnVersion.Load() == 0:
		t.poisoned = true
		code = kerr.UnsupportedVersion.Code
	}
	if code != 0 {
		return c.reject(req, code)
	}
	if sizeOfOffsets(req) > maxOffsetsBatch {
		if registers {
			co.recordWork(t, req) // the group is registered before the log rejects the batch
		}
		return c.reject(req, kerr.UnknownServerError.Code)
	}
	defer c.cluster.holdTopics()()
	resp, err := c.callWithFailover(req)
	if err != nil {
		return nil, hangup
	}
	co.recordOffsets(t, req.Group, resp.(*kmsg.TxnOffsetCommitResponse))
	if hasSuccess(resp) {
		co.recordSentOffsets(t, req)
	}
	if hasSuccess(resp) || registers && slices.ContainsFunc(faultnet.ErrorCodes(resp), rejectedByGroup) {
		co.recordWork(t, req)
	}
	if req.Version == 4 {
		nameUnregistered(resp.(*kmsg.TxnOffsetCommitResponse))
	}
	return resp, respond
}

// maxOffsetsBatch is Kafka's default of max.message.bytes, for __consumer_offsets.
const maxOffsetsBatch = 1048588

// sizeOfOffsets estimates the size of the batch with the offsets of a request: it has a
// record for each partition.
func sizeOfOffsets(req *kmsg.TxnOffsetCommitRequest) int {
	const fixed = 38 // lengths, versions, the partition, the offset, its epoch, the time
	size := batchHead
	for _, rt := range req.Topics {
		for _, rp := range rt.Partitions {
			size += fixed + len(req.Group) + len(rt.Topic)
			if rp.Metadata != nil {
				size += len(*rp.Metadata)
			}
		}
	}
	return size
}

// rejectedByGroup reports whether code comes from the group's own checks, which
// run after the group is registered in the transaction.
func rejectedByGroup(code int16) bool {
	switch code {
	case kerr.IllegalGeneration.Code, kerr.UnknownMemberID.Code, kerr.FencedInstanceID.Code, kerr.StaleMemberEpoch.Code, kerr.GroupIDNotFound.Code:
		return true
	}
	return false
}

// nameUnregistered replaces the error for a group that was not added to the
// transaction with the one that Kafka returns to newer clients.
func nameUnregistered(resp *kmsg.TxnOffsetCommitResponse) {
	for i := range resp.Topics {
		for j := range resp.Topics[i].Partitions {
			if rp := &resp.Topics[i].Partitions[j]; rp.ErrorCode == kerr.InvalidTxnState.Code {
				rp.ErrorCode = kerr.TransactionAbortable.Code
			}
		}
	}
}

// hasSuccess reports whether kfake applied at least part of a request.
func hasSuccess(resp kmsg.Response) bool {
	done := false
	switch resp := resp.(type) {
	case *kmsg.AddOffsetsToTxnResponse:
		done = resp.ErrorCode == 0
	case *kmsg.AddPartitionsToTxnResponse:
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				done = done || p.ErrorCode == 0
			}
		}
	case *kmsg.TxnOffsetCommitResponse:
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				done = done || p.ErrorCode == 0
			}
		}
	}
	return done
}
