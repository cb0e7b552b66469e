package kafkatest

import (
	"bytes"
	"context"
	"log"
	"os"
)

// Unwedge repairs what KAFKA-15468 has broken during a failover, as an operator must. All nodes must be running. On a
// release without that bug it does nothing, so that a wedged node fails the test.
//
// With KRaft before 3.8, a transaction coordinator reloads its state whenever its partition's ISR changes. That can drop a
// transaction's markers without a trace, and its ID then stays busy until another node loads it. So Unwedge waits for
// the last change of an ISR, and then moves each coordinator.
func (c *Cluster) Unwedge(ctx context.Context) error {
	if !c.spec.Has(coordinatorReloads) {
		return nil
	}
	next := func(id int) int { return id%len(c.seeds) + 1 }
	for id := 1; id <= len(c.seeds); id++ {
		// A node that has just woken still believes that it is in sync, so ask another.
		if err := c.awaitSync(ctx, id, next(id)); err != nil {
			return err
		}
	}
	return c.onNode(ctx, 1, func(ctx context.Context, p peer) error {
		leaders, err := p.leaders(ctx, transactionTopic)
		if err != nil {
			return err
		}
		for partition, leader := range leaders {
			if err := c.MoveLeader(ctx, transactionTopic, partition, next(leader)); err != nil {
				return err
			}
		}
		return nil
	})
}

// restartWedged restarts each node that needs more than a move of its coordinators. A write that was pending at a reload
// throws an exception in whichever thread completes it. If that thread was applying metadata or the controller's response,
// the node skips the rest of it, and its partitions never get in sync again.
func (c *Cluster) restartWedged(ctx context.Context) error {
	if !c.spec.Has(coordinatorReloads) {
		return nil
	}
	for _, n := range c.nodes {
		p, err := n.running()
		if err != nil {
			continue // the test has killed it
		}
		logged, err := os.ReadFile(n.log())
		if err != nil {
			return err
		}
		if !showsWedged(logged) {
			continue
		}
		log.Printf("kafkatest: restarting node %d, which KAFKA-15468 has wedged", n.id)
		p.kill()
		if err := c.rejoin(ctx, n); err != nil {
			return err
		}
	}
	return nil
}

// showsWedged reports whether a node's log has that exception, in such a thread, since the node's last start.
func showsWedged(logged []byte) bool {
	started := max(0, bytes.LastIndex(logged, []byte("Kafka Server started")))
	var previous []byte
	for line := range bytes.Lines(logged[started:]) {
		isFromCoordinator := bytes.HasPrefix(line, []byte("java.lang.IllegalStateException: TransactionalId"))
		skipsMetadata := bytes.Contains(previous, []byte("metadata application fault"))
		skipsResponse := bytes.Contains(previous, []byte("name=alterPartition"))
		if isFromCoordinator && (skipsMetadata || skipsResponse) {
			return true
		}
		previous = line
	}
	return false
}
