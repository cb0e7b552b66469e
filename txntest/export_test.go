package txntest

import (
	"sync/atomic"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Clients returns how many clients are connected. Once a client is not, all its
// requests have passed the faults.
func (c *Cluster) Clients() (open int) {
	for _, n := range c.nodes {
		n.mu.Lock()
		open += len(n.clients)
		n.mu.Unlock()
	}
	return open
}

// SetRecoveredEpoch sets the epoch of a recovered transaction's owner.
func (c *Cluster) SetRecoveredEpoch(id string, epoch int16) {
	t := c.txns.take(id)
	defer t.release()
	t.owner.epoch = epoch
}

// WaitingFetches is how many ShareFetches wait for records now.
func (c *Cluster) WaitingFetches() int { return int(c.share.waits.fetches.Load()) }

// ShareStatePartition is the partition of __share_group_state of a group.
func ShareStatePartition(group string) int32 { return groupPartition(group) }

// CountKfake starts to count the requests that reach kfake, the proxy's own
// included.
func (c *Cluster) CountKfake() func() int64 {
	n := new(atomic.Int64)
	c.fake.Control(func(kmsg.Request) (kmsg.Response, error, bool) {
		c.fake.KeepControl()
		n.Add(1)
		return nil, nil, false
	})
	return n.Load
}

// DelayACLCheck makes the next request to a transaction coordinator wait in its ACL check until resume is closed.
// It closes reached when the wait begins.
func (c *Cluster) DelayACLCheck(reached chan<- struct{}, resume <-chan struct{}) {
	var isUsed atomic.Bool
	c.fake.ControlKey(int16(kmsg.EndTxn), func(kmsg.Request) (kmsg.Response, error, bool) { // see mayWrite
		wasUsed := isUsed.Swap(true)
		if !wasUsed {
			close(reached)
			c.fake.SleepControl(func() { <-resume })
		}
		return nil, nil, false
	})
}
