package shareconsumer

import (
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/wait"
)

// assign replaces the partitions that the coordinator has assigned to the member. c.mu is
// held.
func (c *Consumer) assign(assignment map[partitionKey]bool) {
	c.assignment = assignment
	c.log.Log(kgo.LogLevelInfo, "share group assignment", "group", c.group, "member_id", c.memberID, "partitions", len(c.assignment))
	c.followLeaders()
}

// followLeaders maps each assigned partition to its leader, and starts findLeaders if any
// leader is unknown. c.mu is held.
func (c *Consumer) followLeaders() {
	names := make(map[[16]byte]string)
	for _, topic := range c.topics {
		if t := c.tc.CachedTopic(topic); t != nil && t.Err == nil {
			names[t.ID] = topic
		}
	}
	complete := true
	partitions := make(map[partitionKey]*sharePartition, len(c.assignment))
	for key := range c.assignment {
		old, leader := c.partitions[key], int32(-1)
		topic, ok := names[key.topicID]
		if ok {
			leader = c.cachedLeader(topic, key.partition)
		}
		complete = complete && leader >= 0 && c.leaderUnknown[key] == nil
		switch {
		case c.leaderUnknown[key] != nil:
		case leader >= 0 && (old == nil || old.node.id != leader):
			partitions[key] = c.node(leader).partition(key, topic)
		case old != nil:
			partitions[key] = old
		}
	}
	c.partitions = partitions
	for _, n := range c.nodes {
		for _, p := range n.partitions { // including those no longer assigned
			p.assigned = partitions[p.key] == p
			if c.ledElsewhere(p) {
				p.loseLocks()
			}
		}
	}
	if !complete && !c.findingLeaders && !c.isClosing() {
		c.findingLeaders = true
		c.work.Go(c.findLeaders)
	}
	c.sendPending()
}

// cachedLeader returns the leader from cached metadata, or a negative number if unknown.
func (c *Consumer) cachedLeader(topic string, part int32) int32 {
	t := c.tc.CachedTopic(topic)
	if t == nil || int(part) >= len(t.Partitions) {
		return -1
	}
	return t.Partitions[part].Leader
}

// ledElsewhere reports whether the partition's node is known to have lost leadership. Its
// locks are then void: the new leader delivers the records to other members. A partition that
// was merely unassigned from this member may still have the same leader. c.mu is held.
func (c *Consumer) ledElsewhere(p *sharePartition) bool {
	current := c.partitions[p.key]
	return current != p && (current != nil || c.leaderUnknown[p.key] != nil)
}

func (c *Consumer) node(id int32) *node {
	n := c.nodes[id]
	if n == nil {
		n = &node{c: c, id: id, partitions: make(map[partitionKey]*sharePartition), session: newSession()}
		c.nodes[id] = n
	}
	return n
}

func (n *node) partition(key partitionKey, topic string) *sharePartition {
	p := n.partitions[key]
	if p == nil {
		p = &sharePartition{key: key, topic: topic, node: n}
		n.partitions[key] = p
	}
	return p
}

// leaderMoved handles err, a node's response that it no longer leads a partition. leader and
// epoch are the response's leader hint; leader is negative if there is none. c.mu is held.
func (c *Consumer) leaderMoved(p *sharePartition, leader, epoch int32, err error) {
	p.loseLocks()
	if c.partitions[p.key] != p {
		return
	}
	c.tc.LeaderHint(p.topic, p.key.partition, leader, epoch)
	if leader < 0 || leader == p.node.id || c.cachedLeader(p.topic, p.key.partition) != leader {
		c.leaderUnknown[p.key] = &notLeaderError{p.node.id, err}
	}
	c.followLeaders()
}

// notLeaderError is a node's response that it does not lead a partition.
type notLeaderError struct {
	node int32
	err  error
}

func (e *notLeaderError) Error() string { return e.err.Error() }
func (e *notLeaderError) Unwrap() error { return e.err }

// restoreLeaderErrors restores a partition's last error if the metadata still names the node
// that returned it. Otherwise the node's state is dropped while the leader is unknown, the
// same node is retried, and a Poll that times out before the response reports no reason. c.mu
// is held.
func (c *Consumer) restoreLeaderErrors(wereUnknown map[partitionKey]error) {
	for key, err := range wereUnknown {
		rejection, ok := errors.AsType[*notLeaderError](err)
		if p := c.partitions[key]; ok && p != nil && p.node.id == rejection.node {
			p.err = rejection.err
		}
	}
}

// leadersUnknown starts leader discovery for the partitions of a node that may be down. c.mu
// is held.
func (c *Consumer) leadersUnknown(n *node, err error) {
	for key, p := range n.partitions {
		if c.partitions[key] == p {
			c.leaderUnknown[key] = err
		}
	}
	c.followLeaders()
}

// findLeaders refreshes metadata until every assigned partition has a leader.
func (c *Consumer) findLeaders() {
	for attempt := 1; ; attempt++ {
		c.mu.Lock()
		unknown := maps.Clone(c.leaderUnknown)
		topics := slices.Clone(c.topics)
		c.mu.Unlock()
		select {
		case <-c.tc.RefreshTopics(topics...):
		case <-c.life.Done():
			return
		}
		c.mu.Lock()
		for key := range unknown { // not those that were added meanwhile
			delete(c.leaderUnknown, key)
		}
		c.followLeaders()
		c.restoreLeaderErrors(unknown)
		again := len(c.partitions) < len(c.assignment) && !c.isClosing()
		c.findingLeaders = again
		c.unlockAndNotify()
		if !again {
			return
		}
		if !wait.Sleep(c.life, backoff(attempt)) {
			return
		}
	}
}
