package txntest

import (
	"net"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/faultnet"
)

// KillNode and FreezeNode stop a node only as seen by clients. The kfake broker
// behind it keeps running and still coordinates its groups and transactional
// IDs. Clients are directed to the next live node, the failover node, which
// forwards their requests to that broker.

// failoverNode returns node, or its replacement while it is down or frozen.
func (c *Cluster) failoverNode(node int32) int32 {
	for i := range c.nodes {
		if n := c.nodes[(int(node)+i)%len(c.nodes)]; n.alive() {
			return n.id
		}
	}
	return node
}

// standsFor returns the nodes that have failed over to n.
func (n *node) standsFor() []int32 {
	if n.c.down.Load() == 0 {
		return nil
	}
	var down []int32
	for _, o := range n.c.nodes {
		if o != n && !o.alive() && n.c.failoverNode(o.id) == n.id {
			down = append(down, o.id)
		}
	}
	return down
}

// misdirected reports whether kfake says that a request belongs to another broker.
func misdirected(resp kmsg.Response) bool {
	return slices.ContainsFunc(faultnet.ErrorCodes(resp), func(code int16) bool {
		return code == kerr.NotCoordinator.Code || code == kerr.NotController.Code
	})
}

// callWithFailover is like call, for a request to a group coordinator or the
// controller. It also tries the brokers that have failed over to this node.
func (c *conn) callWithFailover(req kmsg.Request) (kmsg.Response, error) {
	resp, err := c.call(req)
	for _, node := range c.node.forwardsTo() {
		if err != nil || !misdirected(resp) {
			break
		}
		var again kmsg.Response
		if again, err = c.callNode(node, req); err == nil {
			resp = merged(resp, again)
		}
	}
	return resp, err
}

// forwardWithFailover is like forwardDecoded, for a request to a group
// coordinator or the controller.
func (c *conn) forwardWithFailover(r *request) (kmsg.Response, error) {
	frame, err := c.forward(r)
	if err != nil {
		return nil, err
	}
	return decodeResponse(r.req, c.redirect(r, frame))
}

// callCoordinator sends a request to a group's coordinator, as the superuser.
func (c *Cluster) callCoordinator(group string, req kmsg.Request) (kmsg.Response, error) {
	return c.nodes[c.fake.CoordinatorFor(group)].admin.call(req)
}

// merged replaces the NOT_COORDINATOR groups in resp with their entries in
// again, another broker's response. For a single-group request it returns
// again.
func merged(resp, again kmsg.Response) kmsg.Response {
	switch resp := resp.(type) {
	case *kmsg.DescribeGroupsResponse:
		mergeGroups(resp.Groups, again.(*kmsg.DescribeGroupsResponse).Groups, func(g *kmsg.DescribeGroupsResponseGroup) (string, int16) { return g.Group, g.ErrorCode })
	case *kmsg.DeleteGroupsResponse:
		mergeGroups(resp.Groups, again.(*kmsg.DeleteGroupsResponse).Groups, func(g *kmsg.DeleteGroupsResponseGroup) (string, int16) { return g.Group, g.ErrorCode })
	case *kmsg.ConsumerGroupDescribeResponse:
		mergeGroups(resp.Groups, again.(*kmsg.ConsumerGroupDescribeResponse).Groups, func(g *kmsg.ConsumerGroupDescribeResponseGroup) (string, int16) { return g.Group, g.ErrorCode })
	case *kmsg.ShareGroupDescribeResponse:
		mergeGroups(resp.Groups, again.(*kmsg.ShareGroupDescribeResponse).Groups, func(g *kmsg.ShareGroupDescribeResponseGroup) (string, int16) { return g.GroupID, g.ErrorCode })
	case *kmsg.DescribeShareGroupOffsetsResponse:
		mergeGroups(resp.Groups, again.(*kmsg.DescribeShareGroupOffsetsResponse).Groups, func(g *kmsg.DescribeShareGroupOffsetsResponseGroup) (string, int16) { return g.GroupID, g.ErrorCode })
	case *kmsg.OffsetFetchResponse:
		if resp.Version < 8 {
			return again
		}
		mergeGroups(resp.Groups, again.(*kmsg.OffsetFetchResponse).Groups, func(g *kmsg.OffsetFetchResponseGroup) (string, int16) { return g.Group, g.ErrorCode })
	default:
		return again
	}
	return resp
}

func mergeGroups[G any](groups, again []G, of func(*G) (name string, code int16)) {
	for i := range groups {
		name, code := of(&groups[i])
		if code != kerr.NotCoordinator.Code {
			continue
		}
		for j := range again {
			if other, code := of(&again[j]); other == name && code != kerr.NotCoordinator.Code {
				groups[i] = again[j]
			}
		}
	}
}

// redirect returns the response to a passed-through request. frame is the
// response of this node's broker; misdirected parts are retried on the brokers
// that have failed over to this node.
func (c *conn) redirect(r *request, frame []byte) []byte {
	for _, node := range c.node.forwardsTo() {
		if r.req == nil && r.decode() != nil {
			break
		}
		resp, err := decodeResponse(r.req, frame)
		if err != nil || !misdirected(resp) {
			break
		}
		up, err := c.upstream(node)
		if err != nil {
			break
		}
		other, err := up.roundTrip(r.frame)
		if err != nil {
			break
		}
		again, err := decodeResponse(r.req, other)
		if err != nil {
			break
		}
		frame = appendResponse(nil, merged(resp, again), r.corr)
	}
	return frame
}

// handleFindCoordinator returns the node chosen by MoveCoordinator, or the
// failover node if the coordinator is down.
func handleFindCoordinator(c *conn, r *request) (kmsg.Response, action) {
	kresp, err := c.call(r.req)
	if err != nil {
		return nil, hangup
	}
	req, resp := r.req.(*kmsg.FindCoordinatorRequest), kresp.(*kmsg.FindCoordinatorResponse)
	place := func(key string, code int16, node *int32, host *string, port *int32) {
		if code != 0 || *node < 0 || int(*node) >= len(c.cluster.nodes) {
			return
		}
		if req.CoordinatorType == 1 {
			*node = c.cluster.txns.placed(key, *node)
		}
		if req.CoordinatorType == 0 {
			if leader, ok := c.cluster.groupLeader(key); ok {
				*node = leader
			}
		}
		*node = c.cluster.failoverNode(*node)
		if req.CoordinatorType == 1 && c.node.seemsCoordinator(key) {
			*node = c.node.id
		}
		*host, *port = c.cluster.nodes[*node].hostPort()
	}
	for i := range resp.Coordinators {
		co := &resp.Coordinators[i]
		place(co.Key, co.ErrorCode, &co.NodeID, &co.Host, &co.Port)
	}
	if resp.Version < 4 {
		place(req.CoordinatorKey, resp.ErrorCode, &resp.NodeID, &resp.Host, &resp.Port)
	}
	return resp, respond
}

func (n *node) hostPort() (string, int32) {
	host, port, _ := net.SplitHostPort(n.addr)
	p, _ := strconv.ParseInt(port, 10, 32)
	return host, int32(p)
}

// handleMetadata omits nodes that are down and moves leadership away from them.
func handleMetadata(c *conn, r *request) (kmsg.Response, action) {
	if c.cluster.down.Load() == 0 {
		return nil, pass
	}
	for {
		kresp, err := c.call(r.req)
		if err != nil {
			return nil, hangup
		}
		resp := kresp.(*kmsg.MetadataResponse)
		if c.cluster.moveLeaders(resp) {
			continue // a new topic was assigned a leader that is down
		}
		resp.Brokers = slices.DeleteFunc(resp.Brokers, func(b kmsg.MetadataResponseBroker) bool {
			return !c.cluster.nodes[b.NodeID].alive()
		})
		resp.ControllerID = c.cluster.failoverNode(resp.ControllerID)
		return resp, respond
	}
}

// handleListGroups adds the groups of the brokers that have failed over to this node.
func handleListGroups(c *conn, r *request) (kmsg.Response, action) {
	down := c.node.standsFor()
	if len(down) == 0 {
		return nil, pass
	}
	kresp, err := c.call(r.req)
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.ListGroupsResponse)
	for _, node := range down {
		kresp, err := c.callNode(node, r.req)
		if err != nil {
			return nil, hangup
		}
		resp.Groups = append(resp.Groups, kresp.(*kmsg.ListGroupsResponse).Groups...)
	}
	return resp, respond
}

func handleDescribeCluster(c *conn, r *request) (kmsg.Response, action) {
	if c.cluster.down.Load() == 0 {
		return nil, pass
	}
	kresp, err := c.call(r.req)
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.DescribeClusterResponse)
	if resp.ErrorCode == 0 {
		resp.Brokers = slices.DeleteFunc(resp.Brokers, func(b kmsg.DescribeClusterResponseBroker) bool {
			return !c.cluster.nodes[b.NodeID].alive()
		})
		resp.ControllerID = c.cluster.failoverNode(resp.ControllerID)
	}
	return resp, respond
}

// moveLeaders moves each partition whose leader is down to that leader's
// failover node. It reports whether it moved any.
func (c *Cluster) moveLeaders(resp *kmsg.MetadataResponse) bool {
	moved := false
	for _, topic := range resp.Topics {
		for _, p := range topic.Partitions {
			if topic.Topic == nil || p.Leader < 0 || c.nodes[p.Leader].alive() {
				continue
			}
			if to := c.failoverNode(p.Leader); to != p.Leader && c.moveLeader(*topic.Topic, p.Partition, to, -1) == nil {
				moved = true
			}
		}
	}
	return moved
}
