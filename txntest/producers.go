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

// appended is a batch in a partition's log.
type appended struct {
	offset                      int64
	firstSequence, lastSequence int32
}

func appendedAt(offset int64, batch []byte) appended {
	first := binary.BigEndian.Uint32(batch[batchSequence:])
	return appended{offset, int32(first), int32((first + binary.BigEndian.Uint32(batch[batchLastDelta:])) & math.MaxInt32)}
}

// retainedBatches is how many of a producer's batches a leader recognizes when they are sent again.
const retainedBatches = 5

// recordBatches records the batches that kfake has appended. t is held.
func (c *Cluster) recordBatches(t *transaction, req *kmsg.ProduceRequest, resp *kmsg.ProduceResponse) {
	offsets := make(map[tp]int64)
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			if rp.ErrorCode == 0 {
				offsets[c.partitionOf(rt.Topic, rt.TopicID, rp.Partition)] = rp.BaseOffset
			}
		}
	}
	for _, rt := range req.Topics {
		for _, rp := range rt.Partitions {
			key := c.partitionOf(rt.Topic, rt.TopicID, rp.Partition)
			offset, isAccepted := offsets[key]
			earlier := t.batches[key]
			isDuplicate := len(earlier) > 0 && offset <= earlier[len(earlier)-1].offset
			if !isAccepted || isDuplicate || len(rp.Records) < batchHead {
				continue
			}
			if t.batches == nil {
				t.batches = make(map[tp][]appended)
			}
			t.batches[key] = append(earlier[max(0, len(earlier)+1-retainedBatches):], appendedAt(offset, rp.Records))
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
	for key, batches := range t.batches {
		state := activeProducer{
			ProducerID: writer.id, ProducerEpoch: int32(writer.epoch), LastSequence: batches[len(batches)-1].lastSequence,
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
	t.batches = nil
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
	batch := kmsg.RecordBatch{Attributes: transactionalBatch, ProducerID: t.inKfake.id, ProducerEpoch: t.inKfake.epoch + 1, FirstSequence: 1}
	for key := range t.batches {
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
