package coordinator

import (
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// TopicBound limits the wait for a topic that is being created or recreated. The topic
// may have been deleted, so the wait must not last until the caller's deadline.
const TopicBound = 5 * time.Second

// AddPartitions returns the AddPartitionsToTxn for a transaction. It is retried for an unknown topic until
// [TopicBound] after began.
func AddPartitions(id string, ident Identity, partitions []Partition, began time.Time) transport.Call {
	return transport.Call{
		Target:     transport.TxnCoordinator(id),
		MaxVersion: 3, // 4 is for brokers
		StopIf: func(r transport.Result) bool {
			return r.Code == kerr.UnknownTopicOrPartition.Code && time.Since(began) > TopicBound
		},
		New:  func() kmsg.Request { return addPartitionsRequest(id, ident, partitions) },
		Code: func(r kmsg.Response) (int16, string) { return addPartitionsCode(r, len(partitions)) },
	}
}

func addPartitionsRequest(id string, ident Identity, partitions []Partition) kmsg.Request {
	req := kmsg.NewPtrAddPartitionsToTxnRequest()
	req.TransactionalID = id
	req.ProducerID, req.ProducerEpoch = ident.ID, ident.Epoch
	topics := make(map[string][]int32)
	for _, p := range partitions {
		topics[p.Topic] = append(topics[p.Topic], p.Index)
	}
	for topic, parts := range topics {
		rt := kmsg.NewAddPartitionsToTxnRequestTopic()
		rt.Topic, rt.Partitions = topic, parts
		req.Topics = append(req.Topics, rt)
	}
	return req
}

// addPartitionsCode returns the most severe error code: the broker adds all partitions or
// none, and marks the valid ones with OPERATION_NOT_ATTEMPTED.
func addPartitionsCode(r kmsg.Response, requested int) (int16, string) {
	var worst int16
	returned := 0
	for _, rt := range r.(*kmsg.AddPartitionsToTxnResponse).Topics {
		returned += len(rt.Partitions)
		for _, rp := range rt.Partitions {
			worst = transport.WorseCode(int16(kmsg.AddPartitionsToTxn), worst, rp.ErrorCode)
		}
	}
	return transport.CheckComplete(worst, "", returned, requested)
}

// AddOffsets returns the AddOffsetsToTxn for a transaction.
func AddOffsets(id string, ident Identity, group string) transport.Call {
	return transport.Call{
		Target: transport.TxnCoordinator(id),
		New: func() kmsg.Request {
			req := kmsg.NewPtrAddOffsetsToTxnRequest()
			req.TransactionalID = id
			req.Group = group
			req.ProducerID, req.ProducerEpoch = ident.ID, ident.Epoch
			return req
		},
		Code: func(r kmsg.Response) (int16, string) { return r.(*kmsg.AddOffsetsToTxnResponse).ErrorCode, "" },
	}
}

// EndUnderTV2 returns an EndTxn that bumps the epoch. An abort does so even if no transaction is open.
func EndUnderTV2(id string, ident Identity, commit bool) transport.Call {
	call := EndBeforeTV2(id, ident, commit)
	call.MinVersion = 5
	call.MaxVersion = 0
	return call
}

// EndBeforeTV2 returns an EndTxn in the older protocol, which bumps no epoch.
func EndBeforeTV2(id string, ident Identity, commit bool) transport.Call {
	return transport.Call{
		Target:     transport.TxnCoordinator(id),
		MaxVersion: 4,
		New: func() kmsg.Request {
			req := kmsg.NewPtrEndTxnRequest()
			req.TransactionalID = id
			req.Commit = commit
			req.ProducerID, req.ProducerEpoch = ident.ID, ident.Epoch
			return req
		},
		Code: func(r kmsg.Response) (int16, string) { return r.(*kmsg.EndTxnResponse).ErrorCode, "" },
	}
}
