package txntest

import (
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// pastProducers is what leaders know about producers whose transactions have ended. kfake lists a
// producer only while its transaction is open.
type pastProducers struct {
	mu          sync.Mutex
	byPartition map[tp]map[int64]activeProducer
}

// Offsets in a record batch.
const (
	batchLastDelta = 23
	batchSequence  = 53
)

// recordSequences records the last sequence numbers of the batches that kfake has appended. t is held.
func (c *Cluster) recordSequences(t *transaction, req *kmsg.ProduceRequest, resp *kmsg.ProduceResponse) {
	appended := make(map[tp]bool)
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			appended[c.partitionOf(rt.Topic, rt.TopicID, rp.Partition)] = rp.ErrorCode == 0
		}
	}
	for _, rt := range req.Topics {
		for _, rp := range rt.Partitions {
			if key, b := c.partitionOf(rt.Topic, rt.TopicID, rp.Partition), rp.Records; appended[key] && len(b) >= batchHead {
				if t.sequences == nil {
					t.sequences = make(map[tp]int32)
				}
				t.sequences[key] = int32((binary.BigEndian.Uint32(b[batchSequence:]) + binary.BigEndian.Uint32(b[batchLastDelta:])) & math.MaxInt32)
			}
		}
	}
}

func (c *Cluster) partitionOf(name string, id [16]byte, partition int32) tp {
	if name == "" {
		name, _ = c.share.topicName(id)
	}
	return tp{name, partition}
}

// add records the markers of a transaction that writer has written. As in Kafka, a marker that bumps
// the epoch resets the sequence number. t is held.
func (p *pastProducers) add(t *transaction, writer identity, bump bool, at time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for key, sequence := range t.sequences {
		state := activeProducer{
			ProducerID: writer.id, ProducerEpoch: int32(writer.epoch), LastSequence: sequence,
			LastTimestamp: at.UnixMilli(), CurrentTxnStartOffset: -1,
		}
		if bump {
			state.ProducerEpoch, state.LastSequence = state.ProducerEpoch+1, -1
		}
		if p.byPartition == nil {
			p.byPartition = make(map[tp]map[int64]activeProducer)
		}
		if p.byPartition[key] == nil {
			p.byPartition[key] = make(map[int64]activeProducer)
		}
		p.byPartition[key][writer.id] = state
	}
	t.sequences = nil
}

// showPastProducers adds a partition's past producers to kfake's response. It leaves out those that
// have lost a marker there, since add records every marker as written.
func (c *Cluster) showPastProducers(topic string, rp *kmsg.DescribeProducersResponseTopicPartition) {
	if rp.ErrorCode != 0 {
		return
	}
	key := tp{topic, rp.Partition}
	c.producers.mu.Lock()
	past := maps.Clone(c.producers.byPartition[key])
	c.producers.mu.Unlock()
	c.offline.mu.Lock()
	for _, m := range c.offline.lost {
		if m.tp == key {
			delete(past, m.producer.ProducerID)
		}
	}
	c.offline.mu.Unlock()
	for _, open := range rp.ActiveProducers {
		delete(past, open.ProducerID)
	}
	for _, id := range slices.Sorted(maps.Keys(past)) {
		rp.ActiveProducers = append(rp.ActiveProducers, past[id])
	}
}

// forget drops the producers of a deleted topic.
func (p *pastProducers) forget(topic string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	maps.DeleteFunc(p.byPartition, func(key tp, _ map[int64]activeProducer) bool { return key.topic == topic })
}

// bumpBeforeAbort bumps kfake's epoch while the transaction of t is open, so that its markers have
// the bumped epoch, as those of a Kafka coordinator's abort do. It reports whether it did, which
// takes a partition with records: kfake adopts the epoch of a batch there before it rejects the
// batch's sequence number. t is held.
func (co *coordinator) bumpBeforeAbort(t *transaction) bool {
	if co.c.topicDeleted.Load() || t.inKfake.epoch >= lastEpoch { // a recreated topic would accept the batch
		return false
	}
	const transactional = 0x10
	batch := kmsg.RecordBatch{Attributes: transactional, ProducerID: t.inKfake.id, ProducerEpoch: t.inKfake.epoch + 1, FirstSequence: 1}
	for key := range t.sequences {
		if errors.Is(co.c.produceDummy(key, batch), kerr.OutOfOrderSequenceNumber) {
			t.inKfake.epoch++
			return true
		}
	}
	return false
}

// produceDummy sends kfake a batch with one empty record.
func (c *Cluster) produceDummy(to tp, batch kmsg.RecordBatch) error {
	info := c.fake.PartitionInfo(to.topic, to.partition)
	if info == nil {
		return kerr.UnknownTopicOrPartition
	}
	record := kmsg.Record{Length: 6} // the size of its other fields
	batch.Magic, batch.NumRecords, batch.Records = 2, 1, record.AppendTo(nil)
	batch.Length = int32(batchHead - 12 + len(batch.Records)) // after the offset and the length
	encoded := batch.AppendTo(nil)
	binary.BigEndian.PutUint32(encoded[batchCRC:], batchSum(encoded))
	req := kmsg.NewPtrProduceRequest()
	req.Version, req.Acks = 3, 1
	req.Topics = []kmsg.ProduceRequestTopic{{Topic: to.topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: to.partition, Records: encoded}}}}
	resp, err := c.nodes[info.Leader].admin.call(req)
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resp.(*kmsg.ProduceResponse).Topics[0].Partitions[0].ErrorCode)
}
