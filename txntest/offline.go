package txntest

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
	"github.com/ktxn/ktxn/internal/testkit/markerloss"
)

// TakeOffline leaves a partition without a leader until you call restore, which bumps its leader epoch
// twice. Meanwhile Produce fails.
//
// As in Kafka 4.3 and 4.4, a transaction that ends during that time is completed without its marker in
// the partition. It stays open there, for read_committed consumers and DescribeProducers, until the next
// marker of its producer ID decides it: that of a later transaction, or of WriteTxnMarkers. Until then the
// leader accepts more of the transaction's records, even if the coordinator has fenced their producer,
// as it does when the transaction times out. Share groups that read the partition see the original
// outcome, and those late records.
func (c *Cluster) TakeOffline(topic string, partition int32) (restore func(), _ error) {
	key := tp{topic, partition}
	c.offline.changing.Lock()
	defer c.offline.changing.Unlock()
	back := c.offline.take(key)
	if err := c.bumpLeaderEpoch(key); err != nil {
		back()
		return nil, err
	}
	return sync.OnceFunc(func() {
		c.offline.changing.Lock()
		defer c.offline.changing.Unlock()
		_ = c.bumpLeaderEpoch(key) // fails only if the topic or the cluster is gone
		back()
	}), nil
}

// TakeGroupOffline is [Cluster.TakeOffline] for the partition that stores a consumer group's offsets.
// TxnOffsetCommit and OffsetFetch fail until you call restore, for every group in that partition of
// __consumer_offsets. The offsets of a transaction without its marker stay pending, and its producer can
// add more. The groups' members are not affected.
func (c *Cluster) TakeGroupOffline(group string) (restore func()) {
	key := groupKey(group)
	if restore, err := c.TakeOffline(key.topic, key.partition); err == nil { // the test has created the topic
		return restore
	}
	return c.offline.take(key)
}

func (c *Cluster) bumpLeaderEpoch(key tp) error {
	return c.unlessClosed(func() error {
		info := c.fake.PartitionInfo(key.topic, key.partition)
		if info == nil {
			return fmt.Errorf("txntest: partition %d of topic %q does not exist", key.partition, key.topic)
		}
		return c.fake.MoveTopicPartition(key.topic, key.partition, info.Leader)
	})
}

// offline holds the partitions without a leader, and the markers that were lost. kfake always writes
// a marker, so the proxy hides it from clients.
type offline struct {
	used   atomic.Bool   // until then no request is affected
	ending chan struct{} // holds a token while a transaction ends
	// changing is held while an outage begins or ends, and for reading during Produce and Metadata. Otherwise a
	// record, or a leader in a response, could have the leader epoch of the outage.
	changing sync.RWMutex

	mu   sync.Mutex // guards what follows
	down map[tp]int
	lost []*lostMarker
}

func (o *offline) take(key tp) (restore func()) {
	o.used.Store(true)
	add := func(n int) {
		o.mu.Lock()
		defer o.mu.Unlock()
		if o.down == nil {
			o.down = make(map[tp]int)
		}
		o.down[key] += n
	}
	add(1)
	return sync.OnceFunc(func() { add(-1) })
}

func (o *offline) isDown(key tp) bool {
	if !o.used.Load() {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.down[key] > 0
}

// hasOutages reports whether a partition may be, or have been, offline or short of replicas.
func (c *Cluster) hasOutages() bool { return c.offline.used.Load() || c.assignments.used.Load() }

// withOutages wraps the handler of a request that such a partition or a lost marker affects.
// handle may be nil.
func withOutages(handle handler) handler {
	return func(c *conn, r *request) (kmsg.Response, action) {
		if r.key == int16(kmsg.Produce) || r.key == int16(kmsg.Metadata) {
			c.cluster.offline.changing.RLock()
			defer c.cluster.offline.changing.RUnlock()
		}
		used := c.cluster.hasOutages()
		if used && r.req == nil && r.decode() != nil {
			return nil, hangup
		}
		if used {
			if code := c.cluster.outageCode(r.req); code != 0 {
				return faultnet.ErrorResponse(r.req, code), respond
			}
		}
		resp, act := kmsg.Response(nil), pass
		if handle != nil {
			resp, act = handle(c, r)
		}
		if !c.cluster.hasOutages() || act != pass && act != respond {
			return resp, act
		}
		var err error
		if r.req == nil {
			err = r.decode()
		}
		if act == pass && err == nil {
			resp, err = c.forwardWithFailover(r)
		}
		if err != nil {
			return nil, hangup
		}
		c.showOutages(r.req, resp)
		return resp, respond
	}
}

// outageCode returns the error for a request to an offline partition or group, or to a partition below
// min.insync.replicas, or 0. Unlike in Kafka, it applies to the whole request.
func (c *Cluster) outageCode(req kmsg.Request) int16 {
	var keys []tp
	offlineCode := kerr.NotLeaderForPartition.Code
	switch req := req.(type) {
	case *kmsg.WriteTxnMarkersRequest:
		for _, m := range req.Markers {
			for _, rt := range m.Topics {
				for _, partition := range rt.Partitions {
					keys = append(keys, tp{rt.Topic, partition})
				}
			}
		}
	case *kmsg.ProduceRequest:
		for _, rt := range req.Topics {
			for _, rp := range rt.Partitions {
				keys = append(keys, tp{c.nameOf(rt.Topic, rt.TopicID), rp.Partition})
			}
		}
	case *kmsg.TxnOffsetCommitRequest:
		keys, offlineCode = append(keys, groupKey(req.Group)), kerr.CoordinatorNotAvailable.Code
	case *kmsg.OffsetFetchRequest:
		offlineCode = kerr.CoordinatorNotAvailable.Code
		if len(req.Groups) == 0 {
			keys = append(keys, groupKey(req.Group))
		}
		for _, g := range req.Groups {
			keys = append(keys, groupKey(g.Group))
		}
	}
	switch {
	case slices.ContainsFunc(keys, c.offline.isDown):
		return offlineCode
	case slices.ContainsFunc(keys, c.lacksReplicas):
		return kerr.NotEnoughReplicas.Code
	}
	return 0
}

// nameOf returns the name of a topic in a request that has either its name or its ID.
func (c *Cluster) nameOf(name string, id [16]byte) string {
	if name == "" {
		if info := c.fake.TopicIDInfo(id); info != nil {
			return info.Topic
		}
	}
	return name
}

// lostMarker is a marker that clients do not see.
type lostMarker struct {
	tp
	producer activeProducer // as the leader knows it
	offset   int64
	batches  []appended                    // the transaction's last ones, and all that came after offset
	pending  map[groupOffset]pendingOffset // for a group
	lost     marker

	decidedAt int64 // the offset of the marker that has decided it, at most; -1 while it is open
	decider   marker
}

type marker = markerloss.Marker

// pendingOffset is an offset of a transaction, and the committed one that it was to replace.
type pendingOffset struct{ offset, replaces offsetValue }

// offsetValue is what a group stores for a partition.
type offsetValue struct {
	at          int64
	leaderEpoch int32
	metadata    string
}

// openLost returns the producer's lost markers in a partition that are not decided yet. o.mu is held.
func (o *offline) openLost(key tp, producerID int64) (open []*lostMarker) {
	for _, m := range o.lost {
		if m.tp == key && m.decidedAt < 0 && (producerID < 0 || m.producer.ProducerID == producerID) {
			open = append(open, m)
		}
	}
	return open
}

// decide applies a marker to the producer's lost ones in a partition, and returns them.
func (c *Cluster) decide(key tp, producerID int64, by marker) []*lostMarker {
	end := c.endOf(key)
	c.offline.mu.Lock()
	defer c.offline.mu.Unlock()
	open := c.offline.openLost(key, producerID)
	for _, m := range open {
		m.decidedAt, m.decider = end, by
	}
	return open
}

func (c *Cluster) endOf(key tp) int64 {
	if info := c.fake.PartitionInfo(key.topic, key.partition); info != nil {
		return info.HighWatermark
	}
	return 0
}

// dropMarkers is called before kfake ends t. It loses the markers of offline partitions and groups, and
// lets the others decide what was lost before. t is held. Until done is called no other transaction ends,
// because its marker could take the offset of a lost one.
func (co *coordinator) dropMarkers(t *transaction, commit bool) (done func(), _ error) {
	c, end := co.c, marker{TransactionalID: t.id, Commit: commit, At: time.Now()}
	if !c.offline.used.Load() {
		co.endGroups(t, end)
		return func() {}, nil
	}
	c.offline.ending <- struct{}{}
	co.endGroups(t, end)
	keys, err := co.keysOf(t)
	for _, key := range keys {
		if c.offline.isDown(key) {
			err = errors.Join(err, c.loseMarker(key, t, end))
		} else {
			c.decide(key, t.inKfake.id, end)
		}
	}
	return func() { <-c.offline.ending }, err
}

// keysOf is partitionsOf as a flat list. t is held.
func (co *coordinator) keysOf(t *transaction) (keys []tp, _ error) {
	topics, err := co.partitionsOf(t)
	for _, topic := range topics {
		for _, partition := range topic.Partitions {
			keys = append(keys, tp{topic.Topic, partition})
		}
	}
	return keys, err
}

// loseMarker hides the marker that kfake is about to write. t is held.
func (c *Cluster) loseMarker(key tp, t *transaction, end marker) error {
	p, isListed, err := c.producerInKfake(key, t.inKfake.id)
	if !isListed {
		return err
	}
	m := &lostMarker{tp: key, producer: p, offset: c.endOf(key), batches: t.batches[key], lost: end, decidedAt: -1}
	if p.CurrentTxnStartOffset < 0 { // it has written nothing, so nothing stays open
		m.decidedAt, m.decider.Commit = m.offset, true
	}
	c.offline.mu.Lock()
	defer c.offline.mu.Unlock()
	c.offline.lost = append(c.offline.lost, m)
	return nil
}

// producerInKfake returns a producer's state in a partition. kfake has one only while the producer's
// transaction includes the partition.
func (c *Cluster) producerInKfake(key tp, producerID int64) (_ activeProducer, isListed bool, _ error) {
	info := c.fake.PartitionInfo(key.topic, key.partition)
	if info == nil {
		return activeProducer{}, false, nil
	}
	req := kmsg.NewPtrDescribeProducersRequest()
	req.Topics = []kmsg.DescribeProducersRequestTopic{{Topic: key.topic, Partitions: []int32{key.partition}}}
	resp, err := c.nodes[info.Leader].admin.call(req)
	if err != nil {
		return activeProducer{}, false, err
	}
	listed := resp.(*kmsg.DescribeProducersResponse).Topics[0].Partitions[0]
	if listed.ErrorCode == kerr.NotLeaderForPartition.Code { // it has moved meanwhile
		return c.producerInKfake(key, producerID)
	}
	for _, p := range listed.ActiveProducers {
		if p.ProducerID == producerID {
			return p, true, nil
		}
	}
	return activeProducer{}, false, nil
}

// endGroups is dropMarkers for the groups of t. kfake applies the offsets in t when it commits, so
// they are reverted if their marker is lost, or if WriteTxnMarkers has already decided them.
func (co *coordinator) endGroups(t *transaction, end marker) {
	for group := range t.groups {
		if key := groupKey(group); co.c.offline.isDown(key) {
			co.loseGroupMarker(t, group, end)
		} else {
			co.c.decideOffsets(key.partition, identity{t.inKfake.id, t.owner.epoch}, end)
		}
	}
	for o := range t.offsets {
		if _, pending := t.sentOffsets[o]; !pending {
			co.revertOffset(t, o)
		}
	}
	t.groups, t.sentOffsets = nil, nil
}

func (co *coordinator) loseGroupMarker(t *transaction, group string, end marker) {
	c := co.c
	if c.fake.GroupInfo(group) == nil { // Kafka creates it with the first pending offset, kfake with the commit
		req := kmsg.NewPtrOffsetCommitRequest()
		req.Version, req.Group, req.Generation = min(c.kfakeKeys[req.Key()].MaxVersion, 7), group, -1
		_, _ = c.callCoordinator(group, req) // fails only if the cluster is closing
	}
	m := &lostMarker{tp: groupKey(group), pending: make(map[groupOffset]pendingOffset), lost: end, decidedAt: -1}
	m.producer.ProducerID, m.producer.ProducerEpoch = t.inKfake.id, int32(t.inKfake.epoch)
	for o, offset := range t.sentOffsets {
		if o.group == group {
			m.pending[o] = pendingOffset{offset, c.committedOffset(o)}
			co.revertOffset(t, o)
		}
	}
	c.offline.mu.Lock()
	defer c.offline.mu.Unlock()
	c.offline.lost = append(c.offline.lost, m)
}

func (c *Cluster) committedOffset(o groupOffset) offsetValue {
	if info := c.fake.GroupInfo(o.group); info != nil {
		if committed, ok := info.Commits[o.topic][o.partition]; ok {
			return offsetValue{committed.Offset, committed.LeaderEpoch, committed.Metadata}
		}
	}
	return offsetValue{at: -1, leaderEpoch: -1}
}

func (co *coordinator) sendOffset(t *transaction, o groupOffset, offset offsetValue) {
	p := kmsg.NewTxnOffsetCommitRequestTopicPartition()
	p.Partition, p.Offset, p.LeaderEpoch, p.Metadata = o.partition, offset.at, offset.leaderEpoch, &offset.metadata
	req := kmsg.NewPtrTxnOffsetCommitRequest()
	req.Version = min(co.c.kfakeKeys[req.Key()].MaxVersion, 2)
	req.TransactionalID, req.Group, req.ProducerID, req.ProducerEpoch = t.id, o.group, t.inKfake.id, t.inKfake.epoch
	req.Topics = []kmsg.TxnOffsetCommitRequestTopic{{Topic: o.topic, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{p}}}
	_, _ = co.c.callCoordinator(o.group, req) // fails only if the cluster is closing
}

// addGroup records that a group is part of t. t is held.
func (t *transaction) addGroup(group string) {
	if t.groups == nil {
		t.groups, t.sentOffsets = make(map[string]bool), make(map[groupOffset]offsetValue)
	}
	t.groups[group] = true
}

// recordSentOffsets records the values of offsets that kfake has accepted. t is held.
func (co *coordinator) recordSentOffsets(t *transaction, req *kmsg.TxnOffsetCommitRequest) {
	t.addGroup(req.Group)
	co.c.offsets.appendOffsets(t.id, t.inKfake, req.Group)
	maps.Copy(t.sentOffsets, co.c.offsetsOf(req))
}

func (c *Cluster) offsetsOf(req *kmsg.TxnOffsetCommitRequest) map[groupOffset]offsetValue {
	all := make(map[groupOffset]offsetValue)
	for _, rt := range req.Topics {
		for _, rp := range rt.Partitions {
			value := offsetValue{at: rp.Offset, leaderEpoch: rp.LeaderEpoch}
			if rp.Metadata != nil {
				value.metadata = *rp.Metadata
			}
			all[groupOffset{req.Group, c.nameOf(rt.Topic, rt.TopicID), rp.Partition}] = value
		}
	}
	return all
}
