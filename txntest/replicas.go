package txntest

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// assignments holds the replicas that AlterPartitionAssignments has chosen, which kfake ignores. Those
// on live nodes are in sync. The replicas of any other partition follow its leader, and are always in sync.
type assignments struct {
	used     atomic.Bool
	replicas sync.Map // []int32 by assigned
}

// assigned is a partition. A recreated topic has another ID, and so no assignment.
type assigned struct {
	topicID   [16]byte
	partition int32
}

// handleAlterPartitionAssignments completes a reassignment immediately. As in Kafka, the leader epoch
// advances even if the leader stays.
func handleAlterPartitionAssignments(c *conn, r *request) (kmsg.Response, action) {
	resp, act := c.respondFromKfake(r.req)
	if act != respond || resp.(*kmsg.AlterPartitionAssignmentsResponse).ErrorCode != 0 {
		return resp, act
	}
	req := r.req.(*kmsg.AlterPartitionAssignmentsRequest)
	for i, rt := range resp.(*kmsg.AlterPartitionAssignmentsResponse).Topics {
		for j := range rt.Partitions {
			if rp := &rt.Partitions[j]; rp.ErrorCode == 0 {
				rp.ErrorCode = c.cluster.assign(tp{rt.Topic, rp.Partition}, req.Topics[i].Partitions[j].Replicas)
			}
		}
	}
	return resp, respond
}

func (c *Cluster) assign(key tp, replicas []int32) int16 {
	if slices.ContainsFunc(replicas, func(node int32) bool { return node < 0 || int(node) >= len(c.nodes) }) {
		return kerr.InvalidReplicaAssignment.Code
	}
	topic, info, inSync := c.fake.TopicInfo(key.topic), c.fake.PartitionInfo(key.topic, key.partition), c.liveNodes(replicas)
	switch {
	case topic == nil || info == nil:
		return kerr.UnknownTopicOrPartition.Code
	case len(inSync) == 0:
		return kerr.InvalidReplicaAssignment.Code
	}
	c.assignments.replicas.Store(assigned{topic.TopicID, key.partition}, replicas)
	c.assignments.used.Store(true)
	var err error
	if slices.Contains(inSync, info.Leader) {
		err = c.bumpLeaderEpoch(key)
	} else {
		err = c.moveLeader(key.topic, key.partition, inSync[0], inSync[0])
	}
	if err != nil {
		return kerr.UnknownServerError.Code
	}
	return 0
}

func (c *Cluster) liveNodes(nodes []int32) []int32 {
	return slices.DeleteFunc(slices.Clone(nodes), func(node int32) bool { return !c.nodes[node].alive() })
}

// replicasOf returns the assigned replicas of a partition, or nil.
func (c *Cluster) replicasOf(key tp) []int32 {
	if !c.assignments.used.Load() {
		return nil
	}
	if topic := c.fake.TopicInfo(key.topic); topic != nil {
		if replicas, ok := c.assignments.replicas.Load(assigned{topic.TopicID, key.partition}); ok {
			return replicas.([]int32)
		}
	}
	return nil
}

// lacksReplicas reports whether a partition is below min.insync.replicas. Kafka never requires more
// replicas than the partition has.
func (c *Cluster) lacksReplicas(key tp) bool {
	replicas := c.replicasOf(key)
	if replicas == nil {
		return false
	}
	rules, err := c.rulesOf(key.topic)
	return err == nil && len(c.liveNodes(replicas)) < min(rules.minInSync, len(replicas))
}

func (c *Cluster) showReplicas(resp *kmsg.MetadataResponse) {
	for _, rt := range resp.Topics {
		for i := 0; rt.Topic != nil && i < len(rt.Partitions); i++ {
			rp := &rt.Partitions[i]
			if replicas := c.replicasOf(tp{*rt.Topic, rp.Partition}); replicas != nil {
				rp.Replicas, rp.ISR = replicas, c.liveNodes(replicas)
			}
		}
	}
}

// markerRetry is how often a coordinator retries a marker that its partition has rejected.
const markerRetry = 250 * time.Millisecond

// awaitReplicas reports whether a partition of t is below min.insync.replicas. If so, it retries the
// markers until none is, however long that takes. Unlike in Kafka, the other partitions wait too. t is held.
func (co *coordinator) awaitReplicas(t *transaction) bool {
	if !co.c.assignments.used.Load() {
		return false
	}
	keys, _ := co.keysOf(t) // fails only if the cluster is closing
	if !slices.ContainsFunc(keys, co.c.lacksReplicas) {
		return false
	}
	co.c.clock.after(markerRetry, func() {
		if !t.hold(co.c.closing) {
			return
		}
		defer t.release()
		if t.pending != nil && !co.stall(t) {
			co.writeMarkers(t, t.inKfake != t.owner)
		}
	})
	return true
}
