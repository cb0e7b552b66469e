package kafkatest

import (
	"bytes"
	"context"
	"log"
	"os"
)

// RestartWedged restarts each node that KAFKA-15468 has wedged, as an operator must. On a release without that bug it
// does nothing, so that a wedged node fails the test.
//
// With KRaft before 3.8, a transaction coordinator reloads its state whenever its partition's ISR changes. A write that was
// pending then throws an exception in whichever thread completes it. If that thread was applying metadata or the
// controller's response, the node skips the rest of it, and its partitions never get in sync again.
func (c *Cluster) RestartWedged(ctx context.Context) error {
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
