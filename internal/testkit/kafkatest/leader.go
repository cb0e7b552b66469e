package kafkatest

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"unicode/utf16"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// transactionTopic is the topic in which coordinators keep the transactions.
const transactionTopic = "__transaction_state"

// MoveLeader makes node the leader of a partition, which gets a replica on the node if
// there is none. It returns when all running nodes know the new leader. On a shared
// cluster, move only the partitions of your own topics.
func (c *Cluster) MoveLeader(ctx context.Context, topic string, partition int32, node int) error {
	var replicas []int32
	err := c.anyNode(ctx, func(ctx context.Context, p peer) error {
		meta, err := p.metadata(ctx, topic)
		if err != nil {
			return fmt.Errorf("kafkatest: %s: %w", topic, err)
		}
		for _, pt := range meta.Partitions {
			if pt.Partition == partition {
				replicas = pt.Replicas
				return nil
			}
		}
		return fmt.Errorf("kafkatest: %s has no partition %d", topic, partition)
	})
	if err != nil {
		return err
	}
	want := append([]int32{int32(node)}, slices.DeleteFunc(slices.Clone(replicas), func(r int32) bool { return r == int32(node) })...)
	want = want[:len(replicas)]
	what := fmt.Sprintf("node %d leads %s-%d", node, topic, partition)
	err = poll(ctx, what, func(ctx context.Context) error {
		return c.anyNode(ctx, func(ctx context.Context, p peer) error {
			if leaders, err := p.leaders(ctx, topic); err != nil || leaders[partition] == node {
				return err
			}
			if err := p.reassign(ctx, topic, partition, want); err != nil {
				return err
			}
			if err := p.elect(ctx, topic, partition); err != nil {
				return err
			}
			return errors.New("elected, not known yet")
		})
	})
	if err != nil {
		return err
	}
	return c.eachNode(ctx, func(ctx context.Context, p peer) error {
		return poll(ctx, fmt.Sprintf("node %d knows that %s", p.id, what), func(ctx context.Context) error {
			leaders, err := p.leaders(ctx, topic)
			if err == nil && leaders[partition] != node {
				err = fmt.Errorf("it knows node %d", leaders[partition])
			}
			return err
		})
	})
}

// reassign changes a partition's replicas. The first one is the preferred leader.
func (p peer) reassign(ctx context.Context, topic string, partition int32, replicas []int32) error {
	req := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	req.TimeoutMillis = 5000
	t := kmsg.NewAlterPartitionAssignmentsRequestTopic()
	t.Topic = topic
	pt := kmsg.NewAlterPartitionAssignmentsRequestTopicPartition()
	pt.Partition, pt.Replicas = partition, replicas
	t.Partitions = append(t.Partitions, pt)
	req.Topics = append(req.Topics, t)
	return p.do(ctx, req)
}

// elect has the controller elect the preferred leader.
func (p peer) elect(ctx context.Context, topic string, partition int32) error {
	req := kmsg.NewPtrElectLeadersRequest()
	req.TimeoutMillis = 5000
	t := kmsg.NewElectLeadersRequestTopic()
	t.Topic, t.Partitions = topic, []int32{partition}
	req.Topics = append(req.Topics, t)
	err := p.do(ctx, req)
	if errors.Is(err, kerr.ElectionNotNeeded) {
		return nil
	}
	return err
}

// CoordinatorOf returns the node that coordinates a transactional ID.
func (c *Cluster) CoordinatorOf(ctx context.Context, transactionalID string) (int, error) {
	return c.findCoordinator(ctx, 1, transactionalID)
}

// MoveCoordinator makes node the coordinator of a transactional ID, and of all IDs in
// the same partition of __transaction_state. It returns when the node serves as such. On
// a shared cluster, other tests may move the coordinator again.
func (c *Cluster) MoveCoordinator(ctx context.Context, transactionalID string, node int) error {
	partitions := 0
	err := c.anyNode(ctx, func(ctx context.Context, p peer) error {
		meta, err := p.metadata(ctx, transactionTopic)
		if err == nil {
			partitions = len(meta.Partitions)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("kafkatest: %s: %w", transactionTopic, err)
	}
	if err := c.MoveLeader(ctx, transactionTopic, partitionOf(transactionalID, partitions), node); err != nil {
		return err
	}
	return c.onNode(ctx, node, func(ctx context.Context, p peer) error {
		return poll(ctx, fmt.Sprintf("node %d coordinates %s", node, transactionalID), func(ctx context.Context) error {
			return p.coordinates(ctx, transactionalID)
		})
	})
}

// coordinates returns nil if the node serves as an ID's coordinator. Every release has EndTxn, and
// only a coordinator can tell that its producer ID is wrong.
func (p peer) coordinates(ctx context.Context, transactionalID string) error {
	req := kmsg.NewPtrEndTxnRequest()
	req.TransactionalID, req.ProducerID = transactionalID, math.MaxInt64
	if err := p.do(ctx, req); !errors.Is(err, kerr.InvalidProducerIDMapping) {
		return err
	}
	return nil
}

// partitionOf returns the partition of __transaction_state that stores an ID: Java's
// String.hashCode modulo the number of partitions.
func partitionOf(id string, partitions int) int32 {
	var h int32
	for _, u := range utf16.Encode([]rune(id)) {
		h = 31*h + int32(u)
	}
	// Kafka's Utils.abs returns 0 for the smallest number, which has no absolute value.
	if h == -1<<31 {
		h = 0
	}
	return max(h, -h) % int32(partitions)
}
