package torture

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/wait"
)

// Sickness is why a partition accepts no records.
type Sickness string

// The kinds of outage.
const (
	Offline      Sickness = "offline"        // its only replica is down
	BelowMinISR  Sickness = "below-min-isr"  // its leader runs, and its only follower is down
	RaisedMinISR Sickness = "raised-min-isr" // the same, but the follower has left the ISR before the minimum is raised
)

// sickPartition is the last partition of a run's topic.
const sickPartition = partitions - 1

// layout places the replicas of a three-node cluster so that killing one node, the victim, affects one partition.
// All other partitions, the coordinators' logs included, have their replicas on the two survivors.
type layout struct {
	admin     *kgo.Client
	topic     string
	sickness  Sickness
	victim    int32
	survivors []int32
}

// isolatePartition moves the replicas, and returns when all of them are in sync. The active controller is one of
// the survivors, so that the kill causes no election.
func isolatePartition(ctx context.Context, admin *kgo.Client, topic string, sickness Sickness) (*layout, error) {
	controller, err := activeController(ctx, admin)
	if err != nil {
		return nil, fmt.Errorf("finding the active controller: %w", err)
	}
	others := slices.DeleteFunc([]int32{1, 2, 3}, func(node int32) bool { return node == controller })
	l := &layout{admin: admin, topic: topic, sickness: sickness, victim: others[0], survivors: []int32{controller, others[1]}}
	// Offline needs this too: a partition that was reassigned to fewer replicas than its minimum ISR gets no leader
	// when its killed node returns.
	if sickness != BelowMinISR {
		if err := l.setMinISR(ctx, "1"); err != nil {
			return nil, fmt.Errorf("lowering the minimum ISR: %w", err)
		}
	}
	if err := retry(ctx, l.reassign); err != nil {
		return nil, fmt.Errorf("moving replicas away from node %d: %w", l.victim, err)
	}
	return l, nil
}

// setMinISR changes the minimum ISR of the whole topic.
func (l *layout) setMinISR(ctx context.Context, replicas string) error {
	minISR := []kadm.AlterConfig{{Name: "min.insync.replicas", Value: &replicas}}
	altered, err := kadm.NewClient(l.admin).AlterTopicConfigs(ctx, minISR, l.topic)
	if err != nil {
		return err
	}
	return altered[0].Err
}

// activeController returns the leader of the quorum. Metadata responses name a random broker instead.
func activeController(ctx context.Context, admin *kgo.Client) (int32, error) {
	req := kmsg.NewPtrDescribeQuorumRequest()
	req.Topics = []kmsg.DescribeQuorumRequestTopic{{
		Topic:      "__cluster_metadata",
		Partitions: []kmsg.DescribeQuorumRequestTopicPartition{{Partition: 0}},
	}}
	resp, err := req.RequestWith(ctx, admin)
	if err != nil {
		return 0, err
	}
	if err := kerr.ErrorForCode(resp.ErrorCode); err != nil {
		return 0, err
	}
	quorum := resp.Topics[0].Partitions[0]
	return quorum.LeaderID, kerr.ErrorForCode(quorum.ErrorCode)
}

func (l *layout) isSick(topic string, partition int32) bool {
	return topic == l.topic && partition == sickPartition
}

// replicas returns where a partition belongs. The first node is its leader.
func (l *layout) replicas(topic string, partition int32) []int32 {
	switch {
	case !l.isSick(topic, partition):
		return []int32{l.survivors[partition%2], l.survivors[1-partition%2]}
	case l.sickness == Offline:
		return []int32{l.victim}
	}
	return []int32{l.survivors[1], l.victim}
}

// topics returns the current metadata of all topics, from a node that stays up.
func (l *layout) topics(ctx context.Context) ([]kmsg.MetadataResponseTopic, error) {
	resp, err := kmsg.NewPtrMetadataRequest().RequestWith(ctx, l.admin.Broker(int(l.survivors[0])))
	if err != nil {
		return nil, err
	}
	return resp.Topics, nil
}

// reassign requests the moves and elections that are still needed. It returns nil only if there are none.
func (l *layout) reassign(ctx context.Context) error {
	topics, err := l.topics(ctx)
	if err != nil {
		return err
	}
	var moves kadm.AlterPartitionAssignmentsReq
	var elections kadm.TopicsSet
	for _, t := range topics {
		for _, p := range t.Partitions {
			want := l.replicas(*t.Topic, p.Partition)
			isPlaced := slices.Equal(p.Replicas, want) && p.Leader == want[0]
			isInSync := len(p.ISR) == len(want)
			if !isPlaced || !isInSync {
				moves.Assign(*t.Topic, p.Partition, want)
				elections.Add(*t.Topic, p.Partition)
			}
		}
	}
	if len(moves) == 0 {
		return nil
	}
	admin := kadm.NewClient(l.admin)
	_, moveErr := admin.AlterPartitionAssignments(ctx, moves)
	_, electErr := admin.ElectLeaders(ctx, kadm.ElectPreferredReplica, elections)
	return errors.Join(fmt.Errorf("these moves are incomplete: %v", moves), moveErr, electErr)
}

// checkOutage returns nil if the sick partition has its sickness, and all others have their leader and a full ISR.
func (l *layout) checkOutage(ctx context.Context) error {
	topics, err := l.topics(ctx)
	if err != nil {
		return err
	}
	for _, t := range topics {
		for _, p := range t.Partitions {
			if !l.isAsInOutage(*t.Topic, &p) {
				return fmt.Errorf("the outage is not as planned: %s-%d has leader %d and ISR %v", *t.Topic, p.Partition, p.Leader, p.ISR)
			}
		}
	}
	return nil
}

func (l *layout) isAsInOutage(topic string, p *kmsg.MetadataResponseTopicPartition) bool {
	hasItsLeader := p.Leader == l.replicas(topic, p.Partition)[0]
	switch {
	case !l.isSick(topic, p.Partition):
		return hasItsLeader && len(p.ISR) == len(l.survivors)
	case l.sickness == Offline:
		return p.Leader < 0
	}
	return hasItsLeader && len(p.ISR) == 1
}

// retry calls try until it returns nil, for a minute at most.
func retry(ctx context.Context, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	for {
		err := try(ctx)
		if err == nil {
			return nil
		}
		if ended := wait.SleepUnlessClosed(ctx, 250*time.Millisecond, nil); ended != nil {
			return errors.Join(err, ended)
		}
	}
}
