package txntest

import (
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// If a test has created __consumer_offsets, a group's coordinator is the leader of its partition there,
// as in Kafka. kfake chooses another, so every node forwards a group's requests to that broker. Only
// TxnOffsetCommit and OffsetFetch fail with NOT_COORDINATOR.

// groupLeader returns the leader of a group's partition of __consumer_offsets, if that exists.
func (c *Cluster) groupLeader(group string) (node int32, ok bool) {
	info := c.fake.PartitionInfo(offsetsTopic, groupPartition(group))
	if info == nil {
		return -1, false
	}
	c.offsets.hasTopic.Store(true)
	return c.failoverNode(info.Leader), true
}

// lostGroup reports whether another node leads a group's partition of __consumer_offsets.
func (n *node) lostGroup(group string) bool {
	if !n.c.offsets.hasTopic.Load() {
		return false
	}
	leader, ok := n.c.groupLeader(group)
	return ok && leader != n.id
}

// forwardsTo returns the other kfake brokers that may coordinate what a client sends to n.
func (n *node) forwardsTo() (nodes []int32) {
	if !n.c.offsets.hasTopic.Load() {
		return n.standsFor()
	}
	for _, o := range n.c.nodes {
		if o != n {
			nodes = append(nodes, o.id)
		}
	}
	return nodes
}

// handleOffsetFetch reports only those partitions as unstable that have a pending offset, as Kafka does.
// kfake reports all of the group's.
func handleOffsetFetch(c *conn, r *request) (kmsg.Response, action) {
	if !c.cluster.offsets.hasTopic.Load() {
		return nil, pass
	}
	if r.decode() != nil {
		return nil, hangup
	}
	req := *r.req.(*kmsg.OffsetFetchRequest)
	lost := len(req.Groups) == 0 && c.node.lostGroup(req.Group)
	for _, g := range req.Groups {
		lost = lost || c.node.lostGroup(g.Group)
	}
	if lost {
		return faultnet.ErrorResponse(&req, kerr.NotCoordinator.Code), respond
	}
	// The pending offsets come first. Otherwise a commit in between would make an outdated one look stable.
	pending := make(map[groupOffset]bool)
	if req.RequireStable && c.cluster.txns.each(func(t *transaction) error {
		for o := range t.sentOffsets {
			pending[o] = true
		}
		return nil
	}) != nil {
		return nil, hangup
	}
	req.RequireStable = false
	resp, err := c.callWithFailover(&req)
	if err != nil {
		return nil, hangup
	}
	c.cluster.markUnstable(req.Group, resp.(*kmsg.OffsetFetchResponse), func(o groupOffset) bool { return pending[o] })
	return resp, respond
}
