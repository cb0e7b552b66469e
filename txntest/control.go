package txntest

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

var errClosed = errors.New("txntest: the cluster is closed")

func (c *Cluster) node(id int32) (*node, error) {
	if id < 0 || int(id) >= len(c.nodes) {
		return nil, fmt.Errorf("txntest: node %d does not exist", id)
	}
	return c.nodes[id], nil
}

// MoveLeader makes node the leader of a partition. The old leader's in-memory
// state is lost: share group locks, and acknowledgements staged in a
// transaction. Those records are redelivered to the group.
func (c *Cluster) MoveLeader(topic string, partition, node int32) error {
	n, err := c.node(node)
	if err != nil {
		return err
	}
	if !n.alive() {
		return fmt.Errorf("txntest: node %d is down", node)
	}
	return c.moveLeader(topic, partition, node, node)
}

// moveLeader makes node the leader of a partition. With LocksHeld, to is the
// node that inherits the old leader's staged acknowledgements, or -1 if the old
// leader is down.
func (c *Cluster) moveLeader(topic string, partition, node, to int32) error {
	err := c.unlessClosed(func() error { return c.fake.MoveTopicPartition(topic, partition, node) })
	if err != nil {
		return fmt.Errorf("txntest: moving the leader of partition %d of topic %q: %w", partition, topic, err)
	}
	c.share.leaderMoved(topic, partition, to)
	return nil
}

// MoveCoordinator makes node the coordinator of a transactional ID. The old
// coordinator responds with NOT_COORDINATOR, and each node's first broker-side
// registration of a share group fails with the same error.
//
// The new coordinator has all state except the ID's previous epoch, which
// coordinators do not persist. If an InitProducerId response was lost, the
// retry fails with PRODUCER_FENCED even though no other producer has taken the
// ID. The same applies after [Cluster.KillNode] and [Cluster.RestartNode].
func (c *Cluster) MoveCoordinator(transactionalID string, node int32) error {
	if _, err := c.node(node); err != nil {
		return err
	}
	t, err := c.takeTxn(transactionalID)
	if err != nil {
		return err
	}
	defer t.release()
	if c.txns.nodeOf(t) != node {
		t.previous = noIdentity
	}
	c.txns.mu.Lock()
	c.txns.moved[transactionalID] = node
	c.txns.mu.Unlock()
	t.stale = make(map[int32]bool)
	for _, n := range c.nodes {
		t.stale[n.id] = true
	}
	return nil
}

// takeTxn wraps coordinator.take for the exported methods.
func (c *Cluster) takeTxn(transactionalID string) (*transaction, error) {
	select {
	case <-c.closing:
		return nil, errClosed
	default:
	}
	if t := c.txns.take(transactionalID); t != nil {
		return t, nil
	}
	return nil, errClosed
}

// placed returns the coordinator of an ID: the one that MoveCoordinator has chosen, or
// else node.
func (co *coordinator) placed(id string, node int32) int32 {
	co.mu.Lock()
	defer co.mu.Unlock()
	if moved, ok := co.moved[id]; ok {
		return moved
	}
	return node
}

// KillNode closes all connections to a node and stops accepting new ones. A
// live node takes over its partitions and its coordinator and controller roles.
// The node's in-memory state is lost, as with MoveLeader. KillNode returns an
// error if the node is already down.
//
// A request in flight to the node's transaction coordinator, or a transactional
// Produce, takes effect before KillNode returns or not at all.
func (c *Cluster) KillNode(node int32) error {
	n, err := c.node(node)
	if err != nil {
		return err
	}
	n.killProcess() // before reload, which waits for the handlers that hold a transaction
	if err := c.txns.reload(node); err != nil {
		return err
	}
	stopped, wasFrozen := n.stop()
	if !stopped {
		return fmt.Errorf("txntest: node %d is already down", node)
	}
	if wasFrozen {
		return nil // FreezeNode has called takeOver
	}
	return c.takeOver(n)
}

// takeOver moves leadership away from a node that is down or frozen.
func (c *Cluster) takeOver(n *node) error {
	c.down.Add(1)
	if c.failoverNode(n.id) != n.id {
		req := kmsg.NewPtrMetadataRequest()
		req.Version = min(9, c.kfakeKeys[req.Key()].MaxVersion)
		kresp, err := n.admin.call(req)
		if err != nil {
			return errClosed
		}
		c.moveLeaders(kresp.(*kmsg.MetadataResponse))
	}
	c.share.nodeDown(n.id)
	return nil
}

// RestartNode starts a node again at its old address, without the partitions
// that it led. If the node is alive or frozen, it is killed first. If its port
// is in use, RestartNode waits up to 10 s for it.
func (c *Cluster) RestartNode(node int32) error {
	n, err := c.node(node)
	if err != nil {
		return err
	}
	if n.running() {
		if err := c.KillNode(node); err != nil {
			return err
		}
	}
	if err := n.reclaimPort(); err != nil {
		return err
	}
	c.down.Add(-1)
	n.start()
	return c.txns.reload(node)
}

// reload resets the IDs that node coordinates to their persisted state, as a
// coordinator restart does: it clears the poisoned flag and the previous epoch.
func (co *coordinator) reload(node int32) error {
	return co.each(func(t *transaction) error {
		if co.nodeOf(t) == node {
			t.poisoned, t.previous = false, noIdentity
		}
		return nil
	})
}

// StallMarkers delays transaction markers until you call resume. In the
// meantime EndTxn still gets a response, and the transaction stays in
// PrepareCommit or PrepareAbort. A commit therefore succeeds but stays invisible,
// and the ID's next transaction gets CONCURRENT_TRANSACTIONS. resume writes the
// markers before it returns; calling it again does nothing. If several stalls
// overlap, the last resume writes them.
func (c *Cluster) StallMarkers() (resume func()) {
	co := c.txns
	co.mu.Lock()
	co.stalls++
	co.mu.Unlock()
	return sync.OnceFunc(func() {
		co.mu.Lock()
		co.stalls--
		var waiting []*transaction
		if co.stalls == 0 {
			waiting, co.waiting = co.waiting, nil
		}
		co.mu.Unlock()
		_ = c.unlessClosed(func() error {
			for _, t := range waiting {
				if !t.hold(c.closing) {
					return errClosed
				}
				if t.pending != nil && !co.awaitReplicas(t) {
					co.writeMarkers(t, t.inKfake != t.owner)
				}
				t.release()
			}
			return nil
		})
	})
}

// LoseShareState discards the nodes' in-memory state for a share group: locks,
// and acknowledgements staged in a transaction. Those records are redelivered
// to the group.
func (c *Cluster) LoseShareState(group string) { c.share.loseState(group) }

// Advance moves the clock for transactions, transaction sessions and
// acquisition locks forward, and returns once all resulting timeouts have been
// handled. Other clocks (group sessions, retention) are not affected.
func (c *Cluster) Advance(d time.Duration) { c.clock.advance(d) }
