package txntest

import (
	"encoding/binary"
	"maps"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A leader has the coordinator verify a write only if the producer has no transaction open in the partition at
// that epoch. After a lost marker it still has one, so the leader accepts the rest of a transaction that the
// coordinator has long aborted. kfake has ended that transaction. The proxy therefore stores a late batch without
// its producer, and puts that back when the batch is fetched.

const transactionalBatch = 0x10 // in a batch's attributes

// lastOpen returns the producer's latest transaction that is open in a partition for lack of its marker, if that
// has the producer's epoch. o.mu is held.
func (o *offline) lastOpen(key tp, who identity) *lostMarker {
	for _, m := range slices.Backward(o.openLost(key, who.id)) {
		if m.hasWrites() {
			if m.producer.ProducerEpoch == int32(who.epoch) {
				return m
			}
			break
		}
	}
	return nil
}

// hasWrites reports whether the transaction has left records or offsets in the partition.
func (m *lostMarker) hasWrites() bool {
	if m.topic == offsetsTopic {
		return len(m.pending) > 0
	}
	return m.producer.CurrentTxnStartOffset >= 0
}

// acceptLateBatches appends the batches of a rejected request that need no verification, and corrects their
// responses. Their transaction is held.
func (c *conn) acceptLateBatches(req *kmsg.ProduceRequest, resp *kmsg.ProduceResponse) error {
	if !c.cluster.offline.used.Load() {
		return nil
	}
	for i, rt := range req.Topics {
		for j, rp := range rt.Partitions {
			if len(rp.Records) < batchHead {
				continue
			}
			if err := c.acceptLateBatch(tp{c.cluster.nameOf(rt.Topic, rt.TopicID), rp.Partition}, rp.Records, &resp.Topics[i].Partitions[j]); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *conn) acceptLateBatch(key tp, batch []byte, result *kmsg.ProduceResponseTopicPartition) error {
	o, who, late := &c.cluster.offline, writerOf(batch), appendedAt(0, batch)
	o.ending <- struct{}{} // so that no marker is lost at the batch's offset
	defer func() { <-o.ending }()
	if later, isListed, err := c.cluster.producerInKfake(key, who.id); err != nil || isListed && later.CurrentTxnStartOffset >= 0 {
		return err // a later transaction has written, so the leader knows a later epoch
	}
	o.mu.Lock()
	m := o.lastOpen(key, who)
	var earlier []appended
	var nextSequence int32
	if m != nil {
		earlier, nextSequence = m.batches, (m.producer.LastSequence+1)&math.MaxInt32
	}
	o.mu.Unlock()
	if m == nil {
		return nil
	}
	for _, b := range earlier[max(0, len(earlier)-retainedBatches):] {
		if b.firstSequence == late.firstSequence && b.lastSequence == late.lastSequence {
			result.ErrorCode, result.BaseOffset = 0, b.offset
			return nil
		}
	}
	if late.firstSequence != nextSequence {
		result.ErrorCode = kerr.OutOfOrderSequenceNumber.Code
		return nil
	}
	plain := slices.Clone(batch)
	setWriter(plain, noIdentity, -1)
	req := kmsg.NewPtrProduceRequest()
	req.Version, req.Acks = 3, -1
	req.Topics = []kmsg.ProduceRequestTopic{{Topic: key.topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: key.partition, Records: plain}}}}
	resp, err := c.call(req)
	if err != nil {
		return err
	}
	if *result = resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0]; result.ErrorCode == 0 {
		o.mu.Lock()
		defer o.mu.Unlock()
		late.offset = result.BaseOffset
		m.batches = append(m.batches, late)
		m.producer.LastSequence, m.producer.LastTimestamp = late.lastSequence, int64(binary.BigEndian.Uint64(batch[batchMaxTime:]))
	}
	return nil
}

// setWriter changes the producer of a batch, which is transactional unless that is noIdentity.
func setWriter(batch []byte, who identity, sequence int32) {
	batch[batchAttrs+1] &^= transactionalBatch
	if who != noIdentity {
		batch[batchAttrs+1] |= transactionalBatch
	}
	binary.BigEndian.PutUint64(batch[batchProducer:], uint64(who.id))
	binary.BigEndian.PutUint16(batch[batchEpoch:], uint16(who.epoch))
	binary.BigEndian.PutUint32(batch[batchSequence:], uint32(sequence))
	binary.BigEndian.PutUint32(batch[batchCRC:], batchSum(batch))
}

// restoreLateBatch gives a fetched batch its producer back, if it is a late one of m's transaction.
func (m *lostMarker) restoreLateBatch(offset int64, batch []byte) {
	for _, b := range m.batches {
		if b.offset == offset && offset > m.offset {
			setWriter(batch, identity{m.producer.ProducerID, int16(m.producer.ProducerEpoch)}, b.firstSequence)
		}
	}
}

// lastOffset returns the offset of the transaction's last late batch, or else of its lost marker.
func (m *lostMarker) lastOffset() int64 {
	if len(m.batches) == 0 {
		return m.offset
	}
	return max(m.offset, m.batches[len(m.batches)-1].offset)
}

// acceptLateOffsets adds the offsets of a rejected request to those that are pending for lack of their marker, and
// reports whether there are any. Their transaction is held.
func (c *Cluster) acceptLateOffsets(req *kmsg.TxnOffsetCommitRequest) bool {
	key, who := groupKey(req.Group), identity{req.ProducerID, req.ProducerEpoch}
	hasLaterEpoch := func(p offsetsProducer) bool { return p.ProducerID == who.id && p.ProducerEpoch > int32(who.epoch) }
	if !c.offline.used.Load() || slices.ContainsFunc(c.offsets.producers(key.partition), hasLaterEpoch) {
		return false
	}
	late := make(map[groupOffset]pendingOffset)
	for o, offset := range c.offsetsOf(req) {
		late[o] = pendingOffset{offset, c.committedOffset(o)}
	}
	c.offline.mu.Lock()
	m := c.offline.lastOpen(key, who)
	if m != nil {
		maps.Copy(m.pending, late)
	}
	c.offline.mu.Unlock()
	if m != nil {
		c.offsets.appendOffsets(req.TransactionalID, who, req.Group)
	}
	return m != nil
}
