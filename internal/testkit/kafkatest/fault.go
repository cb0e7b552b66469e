package kafkatest

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/testkit/child"
)

// Kill sends a node SIGKILL and returns when its process has ended. Restart starts it
// with the same data. On a shared cluster the error is [ErrShared].
func (c *Cluster) Kill(id int) error {
	return c.disturb(id, func(n *node) error {
		p, err := n.running()
		if err != nil {
			return err
		}
		p.kill()
		return nil
	})
}

// Stop freezes a node with SIGSTOP until Continue: its connections stay open, and it
// does not respond. On a shared cluster the error is [ErrShared].
func (c *Cluster) Stop(id int) error {
	return c.disturb(id, func(n *node) error { return n.signal(child.Freeze, true) })
}

// Continue lets a stopped node run again. On a shared cluster the error is [ErrShared].
func (c *Cluster) Continue(id int) error {
	return c.disturb(id, func(n *node) error { return n.signal(child.Resume, false) })
}

// Restart starts a node again with the same ports and data, after killing it if it
// runs. It returns when the node serves and is in sync, which takes some seconds: the
// controller rejects the node until its previous session has expired. ctx
// bounds the wait. On a shared cluster the error is [ErrShared].
func (c *Cluster) Restart(ctx context.Context, id int) error {
	return c.disturb(id, func(n *node) error {
		if p, err := n.running(); err == nil {
			p.kill()
		}
		if err := c.rejoin(ctx, n); err != nil {
			return err
		}
		return c.awaitSync(ctx, n.id, n.id)
	})
}

// awaitSync waits until the node observer lists the node id as in sync, which a wedged leader would prevent.
func (c *Cluster) awaitSync(ctx context.Context, id, observer int) error {
	return c.onNode(ctx, observer, func(ctx context.Context, p peer) error {
		return poll(ctx, fmt.Sprintf("node %d is in sync", id), func(ctx context.Context) error {
			if err := c.restartWedged(ctx); err != nil {
				return err
			}
			return p.inSync(ctx, int32(id))
		})
	})
}

// rejoin starts a node that was killed. A broker exits if ZooKeeper still has its previous session,
// so it is started until that has expired.
func (c *Cluster) rejoin(ctx context.Context, n *node) error {
	for try := 1; ; try++ {
		if err := n.start(c.inst.java); err != nil {
			return err
		}
		err := c.awaitNode(ctx, n)
		if _, ended := n.running(); ended == nil || !c.spec.usesZooKeeper() || ctx.Err() != nil || try == 5 {
			return err
		}
	}
}

// disturb calls f for a node, unless the cluster is shared.
func (c *Cluster) disturb(id int, f func(*node) error) error {
	if c.shared {
		return ErrShared
	}
	if id < 1 || id > len(c.nodes) {
		return fmt.Errorf("kafkatest: no node %d in a cluster of %d", id, len(c.nodes))
	}
	return f(c.nodes[id-1])
}

// inSync returns nil if the node id is an in-sync replica of all its partitions that have
// a leader.
func (p peer) inSync(ctx context.Context, id int32) error {
	req := kmsg.NewPtrMetadataRequest() // nil topics: all
	resp, err := req.RequestWith(ctx, p)
	if err != nil {
		return err
	}
	for _, t := range resp.Topics {
		for _, pt := range t.Partitions {
			if pt.Leader >= 0 && slices.Contains(pt.Replicas, id) && !slices.Contains(pt.ISR, id) {
				return fmt.Errorf("%s-%d is not in sync", *t.Topic, pt.Partition)
			}
		}
	}
	return nil
}
