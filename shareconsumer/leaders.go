package shareconsumer

import (
	"errors"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"
)

// assign replaces the partitions that the coordinator has assigned to the member. mu is
// held.
func (pr *protocol) assign(assignment map[partitionKey]bool) {
	pr.assignment = assignment
	pr.log.Log(kgo.LogLevelInfo, "share group assignment", "group", pr.group, "member_id", pr.memberID, "partitions", len(pr.assignment))
	pr.followLeaders()
}

// followLeaders maps each assigned partition to its leader, and starts findLeaders if any
// leader is unknown. mu is held.
func (pr *protocol) followLeaders() {
	names := make(map[[16]byte]string)
	for _, topic := range pr.topics {
		if t := pr.tc.CachedTopic(topic); t != nil && t.Err == nil {
			names[t.ID] = topic
		}
	}
	allKnown := true
	partitions := make(map[partitionKey]*sharePartition, len(pr.assignment))
	for key := range pr.assignment {
		if pr.leaderUnknown[key] != nil {
			allKnown = false
			continue
		}
		leader := int32(-1)
		topic, ok := names[key.topicID]
		if ok {
			leader = pr.cachedLeader(topic, key.partition)
		}
		if leader < 0 {
			allKnown = false
		}
		old := pr.partitions[key]
		hasNewLeader := leader >= 0 && (old == nil || old.node.id != leader)
		switch {
		case hasNewLeader:
			partitions[key] = pr.node(leader).partition(key, topic)
		case old != nil:
			partitions[key] = old
		}
	}
	pr.partitions = partitions
	for _, n := range pr.nodes {
		for _, p := range n.partitions { // including those no longer assigned
			p.assigned = partitions[p.key] == p
			if pr.ledElsewhere(p) {
				p.loseLocks()
			}
		}
	}
	if !allKnown && !pr.findingLeaders && !pr.isClosing() {
		pr.findingLeaders = true
		pr.work.Go(pr.findLeaders)
	}
	pr.sendPending()
}

// cachedLeader returns the leader from cached metadata, or a negative number if unknown.
func (pr *protocol) cachedLeader(topic string, part int32) int32 {
	t := pr.tc.CachedTopic(topic)
	if t == nil || int(part) >= len(t.Partitions) {
		return -1
	}
	return t.Partitions[part].Leader
}

// ledElsewhere reports whether the partition's node is known to have lost leadership. Its
// locks are then void: the new leader delivers the records to other members. A partition that
// was merely unassigned from this member may still have the same leader. mu is held.
func (pr *protocol) ledElsewhere(p *sharePartition) bool {
	current := pr.partitions[p.key]
	return current != p && (current != nil || pr.leaderUnknown[p.key] != nil)
}

// node returns the state for a broker, and creates it if there is none. mu is held.
func (pr *protocol) node(id int32) *node {
	n := pr.nodes[id]
	if n == nil {
		n = &node{proto: pr, id: id, partitions: make(map[partitionKey]*sharePartition), session: newShareSession()}
		n.quota = pr.quotaAt(id)
		n.turn = &turn{expected: unknownBytes}
		pr.nodes[id] = n
	}
	return n
}

// partition returns the state of a partition at this node, and creates it if there is none.
func (n *node) partition(key partitionKey, topic string) *sharePartition {
	p := n.partitions[key]
	if p == nil {
		p = &sharePartition{key: key, topic: topic, node: n}
		n.partitions[key] = p
	}
	return p
}

// leaderMoved handles err, a node's response that it no longer leads a partition. leader and
// epoch are the response's leader hint; leader is negative if there is none. mu is held.
func (pr *protocol) leaderMoved(p *sharePartition, leader, epoch int32, err error) {
	p.loseLocks()
	if pr.partitions[p.key] != p {
		return
	}
	pr.tc.LeaderHint(p.topic, p.key.partition, leader, epoch)
	namesAnotherNode := leader >= 0 && leader != p.node.id
	isHintUsable := namesAnotherNode && pr.cachedLeader(p.topic, p.key.partition) == leader
	if !isHintUsable {
		pr.leaderUnknown[p.key] = &notLeaderError{p.node.id, err}
	}
	pr.followLeaders()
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
// same node is retried, and a Poll that times out before the response reports no reason. mu
// is held.
func (pr *protocol) restoreLeaderErrors(wereUnknown map[partitionKey]error) {
	for key, err := range wereUnknown {
		rejection, ok := errors.AsType[*notLeaderError](err)
		if !ok {
			continue
		}
		if p := pr.partitions[key]; p != nil && p.node.id == rejection.node {
			p.err = rejection.err
		}
	}
}

// leadersUnknown starts leader discovery for the partitions of a node that may be down. mu
// is held.
func (pr *protocol) leadersUnknown(n *node, err error) {
	for key, p := range n.partitions {
		if pr.partitions[key] == p {
			pr.leaderUnknown[key] = err
		}
	}
	pr.followLeaders()
}

// findLeaders refreshes metadata until every assigned partition has a leader.
func (pr *protocol) findLeaders() {
	for attempt := 1; ; attempt++ {
		pr.mu.Lock()
		unknown := maps.Clone(pr.leaderUnknown)
		topics := slices.Clone(pr.topics)
		pr.mu.Unlock()
		select {
		case <-pr.tc.RefreshTopics(topics...):
		case <-pr.life.Done():
			return
		}
		pr.mu.Lock()
		for key := range unknown { // not those that were added meanwhile
			delete(pr.leaderUnknown, key)
		}
		pr.followLeaders()
		pr.restoreLeaderErrors(unknown)
		again := len(pr.partitions) < len(pr.assignment) && !pr.isClosing()
		pr.findingLeaders = again
		pr.unlockAndNotify()
		if !again {
			return
		}
		if !backoff.Sleep(pr.life, attempt) {
			return
		}
	}
}
