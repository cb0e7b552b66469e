package txntest

import (
	"fmt"
	"maps"
	"sync"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// freeze is the time from FreezeNode to WakeNode.
type freeze struct {
	over   chan struct{} // closed when it ends
	killed bool          // the node was killed meanwhile; read it only once over is closed
}

// txnSnapshot is the state of the transactional IDs that a node coordinated
// when it was frozen. After waking, the node responds from this state even
// though another node is now the coordinator.
type txnSnapshot struct {
	mu   sync.Mutex
	txns map[string]*transaction
	left int // requests still to be served from the snapshot; -1: all
}

// FreezeNode pauses a node as SIGSTOP pauses a broker: connections stay open
// and new ones are accepted, but the node does not respond until
// [Cluster.WakeNode]. A live node takes over its partitions and its coordinator
// and controller roles. Its in-memory share group state is lost, as with
// [Cluster.KillNode]. Killing a frozen node drops its pending requests.
// FreezeNode returns an error if the node is down or already frozen.
func (c *Cluster) FreezeNode(node int32) error {
	n, err := c.node(node)
	if err != nil {
		return err
	}
	if !n.alive() {
		return fmt.Errorf("txntest: node %d is down or frozen", node)
	}
	snapshot, err := c.txns.takeSnapshot(node)
	if err == nil {
		err = c.txns.reload(node) // for the node that takes over
	}
	if err != nil {
		return err
	}
	n.mu.Lock()
	if n.front == nil || n.frozen != nil {
		n.mu.Unlock()
		return fmt.Errorf("txntest: node %d is down or frozen", node)
	}
	n.frozen, n.snapshot = &freeze{over: make(chan struct{})}, snapshot
	n.mu.Unlock()
	return c.takeOver(n)
}

// WakeNode resumes a frozen node, which then serves the requests that arrived
// in the meantime. The IDs and partitions that it lost are not moved back.
//
// At first the node is unaware that it was replaced. outdated is the number of
// transaction coordinator requests (EndTxn, DescribeTransactions,
// InitProducerId and so on, for the IDs it used to coordinate) that it serves
// from its state at the time of the freeze; -1 means all until it is restarted.
// During that time it also returns itself from FindCoordinator. Requests that
// require a write to the transaction log fail with NOT_COORDINATOR, as do all
// of them once the count is exhausted.
func (c *Cluster) WakeNode(node int32, outdated int) error {
	n, err := c.node(node)
	if err != nil {
		return err
	}
	if err := c.txns.settleAt(node); err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.frozen == nil {
		return fmt.Errorf("txntest: node %d is not frozen", node)
	}
	n.snapshot.mu.Lock()
	n.snapshot.left = outdated
	n.snapshot.mu.Unlock()
	c.down.Add(-1)
	n.thaw(false)
	return nil
}

// thaw ends the freeze, if the node is frozen. n.mu is held.
func (n *node) thaw(killed bool) {
	if n.frozen != nil {
		n.frozen.killed = killed
		close(n.frozen.over)
		n.frozen = nil
	}
}

// awake waits while the node is frozen. It returns false if the node is killed
// meanwhile, or the cluster is closed.
func (n *node) awake() bool {
	for {
		n.mu.Lock()
		f := n.frozen
		n.mu.Unlock()
		if f == nil {
			return true
		}
		select {
		case <-f.over:
			if f.killed {
				return false
			}
		case <-n.c.closing:
			return false
		}
	}
}

// fromSnapshot returns the transaction for id as of the freeze, held. It
// returns nil if the snapshot lacks the ID or has served as many requests as
// WakeNode allowed.
func (n *node) fromSnapshot(id string) *transaction {
	n.mu.Lock()
	snapshot := n.snapshot
	n.mu.Unlock()
	if snapshot == nil {
		return nil
	}
	snapshot.mu.Lock()
	t := snapshot.txns[id]
	if t == nil || snapshot.left == 0 {
		snapshot.mu.Unlock()
		return nil
	}
	snapshot.left = max(snapshot.left-1, -1)
	snapshot.mu.Unlock()
	if !t.hold(n.c.closing) {
		return nil
	}
	return t
}

// seemsCoordinator reports whether a woken node still considers itself the
// coordinator of id.
func (n *node) seemsCoordinator(id string) bool {
	n.mu.Lock()
	snapshot := n.snapshot
	n.mu.Unlock()
	if snapshot == nil {
		return false
	}
	snapshot.mu.Lock()
	defer snapshot.mu.Unlock()
	return snapshot.left != 0 && snapshot.txns[id] != nil
}

// takeSnapshot copies the state of the IDs that node coordinates.
func (co *coordinator) takeSnapshot(node int32) (*txnSnapshot, error) {
	snapshot := &txnSnapshot{txns: make(map[string]*transaction)}
	err := co.each(func(t *transaction) error {
		if co.nodeOf(t) != node {
			return nil
		}
		was := *t
		was.busy, was.alarms = make(chan struct{}, 1), [2]*alarm{}
		was.outdated = true
		was.stale, was.partitions = nil, maps.Clone(t.partitions)
		for topic, partitions := range t.partitions {
			was.partitions[topic] = maps.Clone(partitions)
		}
		if t.state == stateOngoing {
			topics, err := co.partitionsOf(t)
			if err != nil {
				return err
			}
			was.topics = topics
		}
		snapshot.txns[t.id] = &was
		return nil
	})
	return snapshot, err
}

// partitionsOf returns the partitions in kfake's transaction of t.
func (co *coordinator) partitionsOf(t *transaction) ([]kmsg.DescribeTransactionsResponseTransactionStateTopic, error) {
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = []string{t.id}
	resp, err := co.adminAt(t).call(req)
	if err != nil {
		return nil, err
	}
	return resp.(*kmsg.DescribeTransactionsResponse).TransactionStates[0].Topics, nil
}

// settleAt pins the IDs that node has lost to their current coordinators.
func (co *coordinator) settleAt(node int32) error {
	return co.each(func(t *transaction) error {
		now := co.nodeOf(t)
		co.mu.Lock()
		defer co.mu.Unlock()
		if at, ok := co.moved[t.id]; at == node || !ok && t.kfakeNode == node {
			co.moved[t.id] = now
		}
		return nil
	})
}

// each calls fn with each transaction, held, until fn returns an error.
func (co *coordinator) each(fn func(*transaction) error) error {
	co.mu.Lock()
	all := make([]*transaction, 0, len(co.txns))
	for _, t := range co.txns {
		all = append(all, t)
	}
	co.mu.Unlock()
	for _, t := range all {
		if !t.hold(co.c.closing) {
			return errClosed
		}
		err := fn(t)
		t.release()
		if err != nil {
			return err
		}
	}
	return nil
}
