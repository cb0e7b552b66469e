package txntest

import (
	"encoding/binary"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// handleProduce checks the identity in transactional batches before forwarding
// them. kfake alone would begin a transaction for a zombie's batch, and adopt a
// batch's higher epoch (TestKfakeBeginsTransactionsForZombies,
// TestKfakeTakesOverLaterEpochs).
func handleProduce(c *conn, r *request) (kmsg.Response, action) {
	id, acks, err := readProduceHead(r.version, r.body)
	if err != nil || r.decode() != nil {
		return nil, hangup
	}
	rejected, err := c.cluster.applyTopicRules(r.req.(*kmsg.ProduceRequest))
	if err != nil {
		return nil, hangup
	}
	var producers []writer
	if id != nil {
		producers = producersOf(r.req.(*kmsg.ProduceRequest))
	}
	switch {
	case len(producers) == 0 && acks != 0 && rejected == nil:
		return nil, pass
	case len(producers) == 0 && acks != 0:
		return c.appendSome(r, rejected)
	case len(producers) == 0 && c.forwardSilent(r):
		return nil, silent
	case len(producers) == 0:
		return nil, hangup
	}
	t := c.take(*id)
	if t == nil {
		return nil, hangup
	}
	defer t.release()
	if code := c.cluster.txns.checkProduce(t, producers, r.version); code != 0 {
		if acks == 0 {
			return nil, hangup // the only way to signal an error with acks=0
		}
		resp := faultnet.ErrorResponse(r.req, code).(*kmsg.ProduceResponse)
		if c.acceptLateBatches(r.req.(*kmsg.ProduceRequest), resp) != nil {
			return nil, hangup
		}
		return resp, respond
	}
	if acks == 0 {
		if !c.forwardSilent(r) {
			return nil, hangup
		}
		c.cluster.txns.begin(t) // with no response, assume that kfake appended it
		return nil, silent
	}
	resp, act := c.appendSome(r, rejected)
	if act == respond {
		c.cluster.txns.produced(t, resp.(*kmsg.ProduceResponse))
		c.cluster.recordBatches(t, r.req.(*kmsg.ProduceRequest), resp.(*kmsg.ProduceResponse))
	}
	return resp, act
}

// appendSome forwards a Produce, and corrects the codes of the rejected records.
func (c *conn) appendSome(r *request, rejected rejectedRecords) (kmsg.Response, action) {
	resp, err := c.forwardDecoded(r)
	if err != nil {
		return nil, hangup
	}
	rejected.setCodes(resp.(*kmsg.ProduceResponse))
	return resp, respond
}

// readProduceHead reads the first fields of a Produce request.
func readProduceHead(version int16, body []byte) (id *string, acks int16, err error) {
	b := kbin.Reader{Src: body}
	if version >= 9 {
		id = b.CompactNullableString()
	} else {
		id = b.NullableString()
	}
	acks = b.Int16()
	return id, acks, b.Complete()
}

// Offsets in a record batch.
const (
	batchCRC      = 17
	batchAttrs    = 21
	batchMaxTime  = 35
	batchProducer = 43
	batchEpoch    = 51
	batchHead     = 61
)

// writer is the identity in a batch, and the batch's partition.
type writer struct {
	identity
	tp
}

// written is a producer ID that has written to a partition.
type written struct {
	tp
	producerID int64
}

// producersOf returns the writers of the transactional batches in a request.
func producersOf(req *kmsg.ProduceRequest) (all []writer) {
	for _, rt := range req.Topics {
		for _, rp := range rt.Partitions {
			b := rp.Records
			if len(b) >= batchHead && b[16] == 2 && binary.BigEndian.Uint16(b[batchAttrs:])&transactionalBatch != 0 {
				all = append(all, writer{writerOf(b), tp{rt.Topic + string(rt.TopicID[:]), rp.Partition}})
			}
		}
	}
	return all
}

func writerOf(batch []byte) identity {
	return identity{int64(binary.BigEndian.Uint64(batch[batchProducer:])), int16(binary.BigEndian.Uint16(batch[batchEpoch:]))}
}

// checkProduce returns the error code for a Produce with these writers, or 0.
func (co *coordinator) checkProduce(t *transaction, producers []writer, version int16) int16 {
	for _, who := range producers {
		switch code := t.checkWork(who.identity); {
		case code == 0:
		case code == kerr.ProducerFenced.Code, code == kerr.InvalidProducerIDMapping.Code && t.wrote[written{who.tp, who.id}]:
			return kerr.InvalidProducerEpoch.Code // the leader checks its log before contacting the coordinator
		default:
			return code
		}
	}
	if version >= 12 && t.state != stateOngoing && co.c.txnVersion.Load() == 0 {
		t.poisoned = true
		return kerr.UnsupportedVersion.Code
	}
	return 0
}

// produced records which batches are in the transaction, based on the Produce
// response.
func (co *coordinator) produced(t *transaction, resp *kmsg.ProduceResponse) {
	for i := range resp.Topics {
		for j := range resp.Topics[i].Partitions {
			rp := &resp.Topics[i].Partitions[j]
			if resp.Version == 11 && rp.ErrorCode == kerr.InvalidTxnState.Code {
				rp.ErrorCode = kerr.TransactionAbortable.Code // not added to the transaction
			}
			if rp.ErrorCode == 0 {
				if t.wrote == nil {
					t.wrote = make(map[written]bool)
				}
				t.wrote[written{tp{resp.Topics[i].Topic + string(resp.Topics[i].TopicID[:]), rp.Partition}, t.inKfake.id}] = true
			}
			if rp.ErrorCode == 0 || resp.Version >= 12 && rejectedByLog(rp.ErrorCode) {
				co.begin(t)
			}
		}
	}
}

// rejectedByLog reports whether code comes from the log append, which happens
// after the partition is registered in the transaction.
func rejectedByLog(code int16) bool {
	switch code {
	case kerr.OutOfOrderSequenceNumber.Code, kerr.CorruptMessage.Code, kerr.MessageTooLarge.Code, kerr.InvalidTimestamp.Code, kerr.InvalidRecord.Code:
		return true
	}
	return false
}
