package shareconsumer

import (
	"context"
	"fmt"
	"sync"
)

// siblings maps each consumer in this process that uses a claim log to its cluster ID. A
// consumer of the same group with a different claim log, or none, is rejected, because some
// records would be processed twice. Members in other processes cannot be detected.
//
// No consumer uses a sibling's client: its cluster may be down, or in another synctest bubble.
var siblings = struct {
	sync.RWMutex

	clusters map[*Consumer]string
}{clusters: make(map[*Consumer]string)}

// joinSiblings adds a consumer with a claim log, until it or its client is closed. It runs as part
// of c.work.
func (c *Consumer) joinSiblings(ctx context.Context) error {
	cluster, err := c.tc.ClusterID(ctx)
	if err != nil {
		return err
	}
	siblings.Lock()
	defer siblings.Unlock()
	if _, joined := siblings.clusters[c]; joined {
		return nil
	}
	if err := c.siblingConflict(cluster); err != nil {
		return err
	}
	siblings.clusters[c] = cluster
	c.work.Go(func() {
		select {
		case <-c.closing.Done():
		case <-c.tc.Done():
		}
		siblings.Lock()
		defer siblings.Unlock()
		delete(siblings.clusters, c)
	})
	return nil
}

// checkSiblings rejects a consumer without a claim log while a member of its group uses one,
// regardless of which started first.
func (c *Consumer) checkSiblings(ctx context.Context) error {
	sameName := false
	siblings.RLock()
	for other := range siblings.clusters {
		sameName = sameName || other.group == c.group
	}
	siblings.RUnlock()
	if !sameName || c.closing.Err() != nil {
		return nil
	}
	cluster, err := c.tc.ClusterID(ctx)
	if err != nil {
		return err
	}
	siblings.RLock()
	defer siblings.RUnlock()
	return c.siblingConflict(cluster)
}

// siblingConflict returns an error if a member of the group has another claim log. siblings
// is locked.
func (c *Consumer) siblingConflict(cluster string) error {
	for other, theirs := range siblings.clusters {
		if theirs == cluster && other.group == c.group && other.cfg.claimLog != c.cfg.claimLog {
			return fmt.Errorf("%w: this consumer uses claim log %q, but another member of group %q in this process uses %q; all members must use the same claim log", ErrClaimLogConfig, c.cfg.claimLog, c.group, other.cfg.claimLog)
		}
	}
	return nil
}
