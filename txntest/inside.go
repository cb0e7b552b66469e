package txntest

import (
	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/testkit/markerloss"
)

// This file is what the module's own tests may use of the package: see package door.

type (
	backDoor = door.To[opener]
	opener   struct{}
	inside   Cluster
)

var _ = new(Cluster).backDoor // linters do not see that other packages use a door

func (opener) Open(c *Cluster) *inside { return (*inside)(c) }

// SkipEpochOnAbort makes the coordinator bump the epoch twice when it aborts a transaction itself on a TV2 cluster,
// as Kafka 4.0.0 does (KAFKA-19367). It bumps the last two epochs only once. The release that the brokers report is
// still that of kfake.MaxVersions.
func (c *inside) SkipEpochOnAbort() { c.abortSkips.Store(true) }

// LostMarkers returns the transactions that have stayed open in a partition, in the order of their ends.
func (c *inside) LostMarkers() (all []markerloss.Loss) {
	c.offline.mu.Lock()
	defer c.offline.mu.Unlock()
	for _, m := range c.offline.lost {
		if m.hasWrites() {
			all = append(all, markerloss.Loss{
				Topic: m.topic, Partition: m.partition, ProducerID: m.producer.ProducerID, ProducerEpoch: int16(m.producer.ProducerEpoch),
				HasLateBatch: m.lastOffset() > m.offset, Lost: m.lost, Decider: m.decider,
			})
		}
	}
	return all
}

// EndOutdatedResponses makes every woken node learn that it was replaced, as a broker does from the controller within
// seconds. Otherwise a node that gets too few requests stays outdated forever: see [Cluster.WakeNode].
func (c *inside) EndOutdatedResponses() {
	for _, n := range c.nodes {
		n.mu.Lock()
		if n.snapshot != nil {
			n.snapshot.mu.Lock()
			n.snapshot.left = 0
			n.snapshot.mu.Unlock()
		}
		n.mu.Unlock()
	}
}
