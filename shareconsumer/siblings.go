package shareconsumer

import (
	"context"
	"fmt"
	"sync"
)

// siblings are the consumers of this process that use a claim log, each with the id of its
// cluster. A consumer of the same group with another claim log, or none, is refused: some records
// would be processed twice. Members in other processes cannot be seen.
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

// checkSiblings refuses a consumer without a claim log while a member of its group uses one,
// whichever of them began first.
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

// siblingConflict returns an error if a member of the group has another claim log. siblings is locked.
func (c *Consumer) siblingConflict(cluster string) error {
	for other, theirs := range siblings.clusters {
		if theirs == cluster && other.group == c.group && other.cfg.claimLog != c.cfg.claimLog {
			return fmt.Errorf("%w: this consumer has claim log %q, and another one of group %q in this process has %q; all members need the same", ErrClaimLogConfig, c.cfg.claimLog, c.group, other.cfg.claimLog)
		}
	}
	return nil
}
