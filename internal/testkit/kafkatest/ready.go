package kafkatest

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// pollEvery is the time between two attempts of poll.
const pollEvery = 20 * time.Millisecond

// pollTime bounds poll, so that a test whose context has no deadline does not hang.
const pollTime = 2 * time.Minute

// poll calls f until it returns nil. When ctx is done or pollTime elapses, the error includes f's
// last one.
func poll(ctx context.Context, what string, f func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, pollTime)
	defer cancel()
	tick := time.NewTicker(pollEvery)
	defer tick.Stop()
	var last error
	for {
		err := f(ctx)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil || last == nil {
			last = err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("kafkatest: waiting until %s: %w (last: %w)", what, context.Cause(ctx), last)
		case <-tick.C:
		}
	}
}

// awaitNodes waits until each of these nodes is ready. It returns immediately if the process
// of one ends.
func (c *Cluster) awaitNodes(ctx context.Context, nodes []*node) error {
	for _, n := range nodes {
		if err := c.awaitNode(ctx, n); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) awaitNode(ctx context.Context, n *node) error {
	var died error
	err := c.onNode(ctx, n.id, func(ctx context.Context, p peer) error {
		return poll(ctx, fmt.Sprintf("node %d is ready", n.id), func(ctx context.Context) error {
			if _, died = n.running(); died == nil {
				return c.ready(ctx, p)
			}
			return nil // do not wait for a node that has ended
		})
	})
	if err := errors.Join(died, err); err != nil {
		return n.failure(err)
	}
	return nil
}

// ready returns nil if the node knows all running nodes, the controller and the
// features that the spec finalizes.
func (c *Cluster) ready(ctx context.Context, p peer) error {
	meta := kmsg.NewPtrMetadataRequest()
	meta.Topics = []kmsg.MetadataRequestTopic{}
	resp, err := meta.RequestWith(ctx, p)
	if err != nil {
		return err
	}
	alive := 0
	for _, n := range c.nodes {
		if _, err := n.running(); err == nil {
			alive++
		}
	}
	if len(resp.Brokers) < alive || resp.ControllerID < 0 {
		return fmt.Errorf("%d of %d brokers, controller %d", len(resp.Brokers), alive, resp.ControllerID)
	}
	finalized, err := p.finalized(ctx)
	if err != nil {
		return err
	}
	if finalized["metadata.version"] == 0 && !c.spec.usesZooKeeper() {
		return errors.New("no feature is finalized yet")
	}
	for name, want := range map[string]int{"transaction.version": c.spec.TransactionVersion, "share.version": c.spec.ShareVersion} {
		if want != Default && int(finalized[name]) != want {
			return fmt.Errorf("%s is finalized at %d, want %d", name, finalized[name], want)
		}
	}
	return nil
}

// awaitCoordinators has Kafka create its internal topics, and waits for coordinators.
// Otherwise the first test would wait for that, or fail: Kafka cannot create those topics
// after one of the nodes was killed. An error includes the end of each node's log.
func (c *Cluster) awaitCoordinators(ctx context.Context) error {
	err := c.findEachKindOfCoordinator(ctx)
	if err == nil {
		return nil
	}
	for _, n := range c.nodes {
		err = errors.Join(err, errors.New(n.logTail(30)))
	}
	return err
}

func (c *Cluster) findEachKindOfCoordinator(ctx context.Context) error {
	keys := map[int8]string{0: "group", 1: "id"}
	err := c.anyNode(ctx, func(ctx context.Context, p peer) error {
		finalized, err := p.finalized(ctx)
		if finalized["share.version"] > 0 {
			// A share coordinator's key is group:topicID:partition.
			keys[2] = "group:AAAAAAAAAAAAAAAAAAAAAQ:0"
		}
		return err
	})
	if err != nil {
		return err
	}
	for kind, key := range keys {
		if _, err := c.findCoordinator(ctx, kind, key); err != nil {
			return err
		}
	}
	return nil
}

// findCoordinator waits until a key has a coordinator and returns its node.
func (c *Cluster) findCoordinator(ctx context.Context, kind int8, key string) (int, error) {
	found := -1
	err := poll(ctx, "the coordinator of "+key+" is there", func(ctx context.Context) error {
		req := kmsg.NewPtrFindCoordinatorRequest()
		req.CoordinatorType = kind
		req.CoordinatorKey = key
		req.CoordinatorKeys = []string{key}
		return c.anyNode(ctx, func(ctx context.Context, p peer) error {
			resp, err := req.RequestWith(ctx, p)
			if err != nil {
				return err
			}
			if resp.Version < 4 { // before Kafka 3.0, a request has one key
				found = int(resp.NodeID)
				return kerr.ErrorForCode(resp.ErrorCode)
			}
			got, err := sole(resp.Coordinators)
			if err != nil {
				return err
			}
			found = int(got.NodeID)
			return kerr.ErrorForCode(got.ErrorCode)
		})
	})
	return found, err
}
