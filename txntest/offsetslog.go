package txntest

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// kfake stores offsets by group, and has no __consumer_offsets. If a test creates that topic, kfake
// provides its leaders and checks its ACLs, and the proxy adds the transactions.

// offsetsPartitions is Kafka's default of offsets.topic.num.partitions.
const offsetsPartitions = 50

type activeProducer = kmsg.DescribeProducersResponseTopicPartitionActiveProducer

// offsetsLog is what the leaders of __consumer_offsets know about transactions.
type offsetsLog struct {
	hasTopic atomic.Bool // FindCoordinator has found __consumer_offsets in kfake

	mu         sync.Mutex
	partitions [offsetsPartitions]offsetsPartition
}

type offsetsPartition struct {
	end       int64
	producers map[int64]*offsetsProducer
}

type offsetsProducer struct {
	activeProducer
	transactionalID string
}

// groupKey returns a group's partition of __consumer_offsets.
func groupKey(group string) tp { return tp{offsetsTopic, groupPartition(group)} }

// appendOffsets records that a transaction has sent offsets to a group.
func (l *offsetsLog) appendOffsets(transactionalID string, who identity, group string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	part := &l.partitions[groupPartition(group)]
	p := part.producers[who.id]
	if p == nil {
		if part.producers == nil {
			part.producers = make(map[int64]*offsetsProducer)
		}
		p = &offsetsProducer{activeProducer{ProducerID: who.id, LastSequence: -1, CoordinatorEpoch: -1, CurrentTxnStartOffset: -1}, transactionalID}
		part.producers[p.ProducerID] = p
	}
	if p.CurrentTxnStartOffset < 0 {
		p.CurrentTxnStartOffset = part.end
	}
	p.ProducerEpoch, p.LastSequence, p.LastTimestamp = int32(who.epoch), 0, time.Now().UnixMilli()
	part.end++
}

// appendMarker records a marker, which closes the producer's transaction in a partition.
func (l *offsetsLog) appendMarker(partition int32, marker identity) {
	l.mu.Lock()
	defer l.mu.Unlock()
	part := &l.partitions[partition]
	if p := part.producers[marker.id]; p != nil {
		p.CurrentTxnStartOffset, p.CoordinatorEpoch = -1, 0
		if int32(marker.epoch) > p.ProducerEpoch {
			p.LastSequence = -1
		}
		p.ProducerEpoch, p.LastTimestamp = max(p.ProducerEpoch, int32(marker.epoch)), time.Now().UnixMilli()
	}
	part.end++
}

// producers returns the producers of a partition, ordered by ID.
func (l *offsetsLog) producers(partition int32) (all []offsetsProducer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	producers := l.partitions[partition].producers
	for _, id := range slices.Sorted(maps.Keys(producers)) {
		all = append(all, *producers[id])
	}
	return all
}

// isOffsetsPartition reports whether a partition stores the offsets of groups.
func isOffsetsPartition(topic string, partition int32) bool {
	return topic == offsetsTopic && partition >= 0 && partition < offsetsPartitions
}

func handleDescribeProducers(c *conn, r *request) (kmsg.Response, action) {
	resp, act := c.respondFromKfake(r.req)
	if act != respond {
		return nil, act
	}
	for _, rt := range resp.(*kmsg.DescribeProducersResponse).Topics {
		for i := range rt.Partitions {
			c.cluster.showPastProducers(rt.Topic, &rt.Partitions[i])
			if rp := &rt.Partitions[i]; isOffsetsPartition(rt.Topic, rp.Partition) && rp.ErrorCode == 0 {
				for _, p := range c.cluster.offsets.producers(rp.Partition) {
					rp.ActiveProducers = append(rp.ActiveProducers, p.activeProducer)
				}
			}
		}
	}
	return resp, respond
}

// writeOffsetsMarker applies a client's marker to a partition of __consumer_offsets, and returns the
// error code. As in Kafka, it decides the producer's pending offsets in every group of the partition,
// even if the coordinator has not ended their transaction.
func (c *conn) writeOffsetsMarker(partition int32, m kmsg.WriteTxnMarkersRequestMarker) int16 {
	cl := c.cluster
	find := func() (offsetsProducer, bool) {
		all := cl.offsets.producers(partition)
		if i := slices.IndexFunc(all, func(p offsetsProducer) bool { return p.ProducerID == m.ProducerID }); i >= 0 {
			return all[i], true
		}
		return offsetsProducer{}, false
	}
	p, has := find()
	if !has {
		return 0
	}
	t := cl.txns.take(p.transactionalID)
	if t == nil {
		return kerr.UnknownServerError.Code
	}
	defer t.release()
	if p, _ = find(); int32(m.ProducerEpoch) < p.ProducerEpoch { // it may have written until t was held
		return kerr.InvalidProducerEpoch.Code
	}
	cl.decideOffsets(partition, identity{m.ProducerID, m.ProducerEpoch}, marker{Commit: m.Committed, At: time.Now()})
	for o, offset := range t.sentOffsets {
		if t.inKfake.id == m.ProducerID && groupPartition(o.group) == partition {
			delete(t.sentOffsets, o) // see endGroups
			if m.Committed {
				cl.commitOffset(o, offset)
			}
		}
	}
	return 0
}

// decideOffsets appends a marker to a partition of __consumer_offsets, and applies it to the offsets
// that have lost theirs. An offset that was committed after them remains.
func (c *Cluster) decideOffsets(partition int32, who identity, by marker) {
	c.offsets.appendMarker(partition, who)
	for _, m := range c.decide(tp{offsetsTopic, partition}, who.id, by) {
		c.offline.mu.Lock()
		pending := maps.Clone(m.pending)
		c.offline.mu.Unlock()
		for o, p := range pending {
			if by.Commit && c.committedOffset(o) == p.replaces {
				c.commitOffset(o, p.offset)
				c.offline.passOn(m, o)
			}
		}
	}
}

// passOn lets the offsets that became pending after m's replace it, now that it is committed.
func (o *offline) passOn(m *lostMarker, offset groupOffset) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, later := range o.lost[slices.Index(o.lost, m)+1:] {
		if p, has := later.pending[offset]; has && p.replaces == m.pending[offset].replaces {
			later.pending[offset] = pendingOffset{p.offset, m.pending[offset].offset}
		}
	}
}

// ownTransactionalID is the ID of the proxy's own transactions. ListTransactions omits it.
const ownTransactionalID = "txntest.layer"

// commitOffset sets a group's offset. It uses a transaction, because kfake accepts OffsetCommit only
// from a group's members. Its requests fail only if the cluster is closing.
func (c *Cluster) commitOffset(o groupOffset, offset offsetValue) {
	co := c.txns
	t := co.take(ownTransactionalID)
	if t == nil {
		return
	}
	defer t.release()
	t.inKfake, _ = co.initKfake(t, noIdentity)
	t.owner = t.inKfake
	add := kmsg.NewPtrAddOffsetsToTxnRequest()
	add.TransactionalID, add.Group, add.ProducerID, add.ProducerEpoch = t.id, o.group, t.owner.id, t.owner.epoch
	_, _ = co.adminAt(t).call(add)
	co.sendOffset(t, o, offset)
	co.endInKfake(t, true, false)
}
