package kafkatest

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// CreateTopic creates a topic with up to three replicas. It returns when all running
// nodes know the leaders of the partitions.
func (c *Cluster) CreateTopic(ctx context.Context, name string, partitions int) error {
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic, t.NumPartitions, t.ReplicationFactor = name, int32(partitions), int16(c.spec.replicas())
	return c.createTopic(ctx, t, partitions)
}

// CreateUnreplicatedTopic is like CreateTopic, but the only replica of partition i is on nodes[i].
// The partition has no leader while that node is down.
func (c *Cluster) CreateUnreplicatedTopic(ctx context.Context, name string, nodes ...int) error {
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic, t.NumPartitions, t.ReplicationFactor = name, -1, -1
	for i, node := range nodes {
		t.ReplicaAssignment = append(t.ReplicaAssignment, kmsg.CreateTopicsRequestTopicReplicaAssignment{Partition: int32(i), Replicas: []int32{int32(node)}})
	}
	t.Configs = []kmsg.CreateTopicsRequestTopicConfig{{Name: "min.insync.replicas", Value: kmsg.StringPtr("1")}}
	return c.createTopic(ctx, t, len(nodes))
}

func (c *Cluster) createTopic(ctx context.Context, t kmsg.CreateTopicsRequestTopic, partitions int) error {
	name := t.Topic
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis = 4000
	req.Topics = append(req.Topics, t)
	var rejected error
	tries := 0
	err := poll(ctx, "topic "+name+" is created", func(ctx context.Context) error {
		tries++
		return c.anyNode(ctx, func(ctx context.Context, p peer) error {
			err := p.do(ctx, req)
			var code *kerr.Error
			switch {
			case errors.Is(err, kerr.TopicAlreadyExists) && tries > 1:
				return nil // an earlier attempt has created it
			case errors.As(err, &code) && !code.Retriable:
				rejected = fmt.Errorf("kafkatest: create topic %s: %w", name, err)
				return nil
			}
			return err
		})
	})
	if err := errors.Join(rejected, err); err != nil {
		return err
	}
	return c.eachNode(ctx, func(ctx context.Context, n peer) error {
		return poll(ctx, fmt.Sprintf("node %d knows topic %s", n.id, name), func(ctx context.Context) error {
			leaders, err := n.leaders(ctx, name)
			if err != nil {
				return err
			}
			if len(leaders) != partitions {
				return fmt.Errorf("%d of %d partitions have a leader", len(leaders), partitions)
			}
			return nil
		})
	})
}
