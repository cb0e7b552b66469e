package txntest

import (
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Member epochs with which a KIP-848 member leaves.
const (
	leaveEpoch       = -1
	staticLeaveEpoch = -2 // its partitions stay reserved until its session expires
)

// consumerMembers removes the KIP-848 members that kfake would keep forever. kfake
// stops the session timer of a static member that leaves, and restarts the
// rebalance timeout with each heartbeat of a member that does not revoke.
type consumerMembers struct {
	clock clock // never advanced, like kfake's timers

	mu      sync.Mutex
	members map[groupMemberID]*consumerMember
}

type groupMemberID struct{ group, member string }

type consumerMember struct {
	epoch            int32
	assigned         []kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic
	rebalanceTimeout time.Duration
	removal          *alarm // stopped when the epoch changes
}

func handleConsumerGroupHeartbeat(c *conn, r *request) (kmsg.Response, action) {
	req := r.req.(*kmsg.ConsumerGroupHeartbeatRequest)
	kresp, err := c.forwardWithFailover(r)
	if err != nil {
		return nil, hangup
	}
	resp := kresp.(*kmsg.ConsumerGroupHeartbeatResponse)
	if resp.ErrorCode == 0 && resp.MemberID != nil {
		c.cluster.recordHeartbeat(req, resp)
	}
	return resp, respond
}

func (c *Cluster) recordHeartbeat(req *kmsg.ConsumerGroupHeartbeatRequest, resp *kmsg.ConsumerGroupHeartbeatResponse) {
	var session time.Duration
	if resp.MemberEpoch == staticLeaveEpoch {
		session = c.consumerSessionTimeout(req.Group)
	}
	id := groupMemberID{req.Group, *resp.MemberID}
	cm := &c.consumers
	cm.mu.Lock()
	defer cm.mu.Unlock()
	if cm.members == nil {
		cm.members = make(map[groupMemberID]*consumerMember)
	}
	m := cm.members[id]
	if m == nil {
		m = new(consumerMember)
		cm.members[id] = m
	}
	if req.RebalanceTimeoutMillis > 0 {
		m.rebalanceTimeout = time.Duration(req.RebalanceTimeoutMillis) * time.Millisecond
	}
	sameEpoch := m.epoch == resp.MemberEpoch && req.MemberEpoch != 0
	if !sameEpoch {
		m.removal.stop()
		m.epoch, m.removal = resp.MemberEpoch, nil
	}
	switch {
	case m.epoch == leaveEpoch:
		delete(cm.members, id)
	case m.removal != nil:
	case m.epoch == staticLeaveEpoch:
		c.removeAfter(session, id, m)
	case sameEpoch && m.rebalanceTimeout > 0 && resp.Assignment != nil && revokes(m.assigned, resp.Assignment.Topics):
		c.removeAfter(m.rebalanceTimeout, id, m) // the epoch is bumped once it has revoked
	}
	if resp.Assignment != nil {
		m.assigned = resp.Assignment.Topics
	}
}

// revokes reports whether a partition of before is missing from after.
func revokes(before, after []kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic) bool {
	kept := make(map[[16]byte][]int32, len(after))
	for _, t := range after {
		kept[t.TopicID] = t.Partitions
	}
	for _, t := range before {
		if slices.ContainsFunc(t.Partitions, func(p int32) bool { return !slices.Contains(kept[t.TopicID], p) }) {
			return true
		}
	}
	return false
}

// removeAfter schedules the removal of a member. c.consumers.mu is held.
func (c *Cluster) removeAfter(d time.Duration, id groupMemberID, m *consumerMember) {
	cm := &c.consumers
	var removal *alarm
	removal = cm.clock.after(d, func() {
		cm.mu.Lock()
		due := m.removal == removal
		if due {
			delete(cm.members, id)
		}
		cm.mu.Unlock()
		if due {
			leave := kmsg.NewPtrConsumerGroupHeartbeatRequest()
			leave.Group, leave.MemberID, leave.MemberEpoch = id.group, id.member, leaveEpoch
			_, _ = c.callCoordinator(id.group, leave)
		}
	})
	m.removal = removal
}

// consumerSessionTimeout returns the session timeout of a KIP-848 group.
func (c *Cluster) consumerSessionTimeout(group string) time.Duration {
	timeout := 45 * time.Second // Kafka's default
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.Resources = []kmsg.DescribeConfigsRequestResource{
		{ResourceType: kmsg.ConfigResourceTypeBroker, ConfigNames: []string{"group.consumer.session.timeout.ms"}},
		{ResourceType: kmsg.ConfigResourceTypeGroupConfig, ResourceName: group, ConfigNames: []string{"consumer.session.timeout.ms"}},
	}
	resp, err := c.callKfake(req)
	if err != nil {
		return timeout
	}
	for _, r := range resp.(*kmsg.DescribeConfigsResponse).Resources { // the group's comes last
		for _, cfg := range r.Configs {
			if cfg.Value == nil {
				continue
			}
			if millis, err := strconv.Atoi(*cfg.Value); err == nil {
				timeout = time.Duration(millis) * time.Millisecond
			}
		}
	}
	return timeout
}
