package group

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnsession"
)

// commitStart commits positions with a plain OffsetCommit, since they must be stored before the first
// fetch. A request that got no response could still arrive after a later commit and undo it. So
// commitStart does not repeat it, but abandons the membership: once the member has rejoined under a new
// ID, the coordinator rejects the delayed request.
func (ms *membership) commitStart(ctx context.Context, positions map[partitionKey]scheduler.Position, topics map[string]query.Topic) error {
	const maxPartitions = 1000 // keeps the offsets below the broker's limit for one batch
	for keys := range slices.Chunk(slices.Collect(maps.Keys(positions)), maxPartitions) {
		newRequest := func() kmsg.Request { return ms.offsetCommit(keys, positions, topics) }
		if err := ms.sendOffsetCommit(ctx, newRequest); err != nil {
			return err
		}
	}
	return nil
}

// sendOffsetCommit sends one request of commitStart, and repeats it after transient errors.
func (ms *membership) sendOffsetCommit(ctx context.Context, newRequest func() kmsg.Request) error {
	call := transport.Call{
		Target: transport.GroupCoordinator(ms.cfg.Group),
		New:    newRequest,
		StopIf: func(r transport.Result) bool { return r.NoResponse },
	}
	waiting := transport.NewWaitLog(ms.tc.Logger(), "the start offsets to be committed")
	for failures := 1; ; failures++ {
		g := ms.generation()
		res := ms.tc.Lookup().Do(ms.ctx, call) // canceling it for a rebalance would leave it in doubt
		if res.NoResponse {
			ms.abandon()
		}
		err := res.Err
		if err == nil {
			err = offsetCommitErr(res.Resp.(*kmsg.OffsetCommitResponse))
		}
		if err == nil {
			waiting.Over()
			return nil
		}
		ms.tc.Forget(call.Target, res.Node)
		mayRetry := ms.awaitCommitRetry(ctx, err, g, failures)
		if !mayRetry {
			if ctx.Err() != nil {
				return ctx.Err()
			}
			return fmt.Errorf("committing the start offsets: %w", err) // kgo rejoins
		}
		waiting.Failed(err, "group", ms.cfg.Group)
	}
}

// awaitCommitRetry waits until an OffsetCommit that has failed under g can be sent again. It returns false if the
// request should not be repeated.
func (ms *membership) awaitCommitRetry(ctx context.Context, err error, g generation, failures int) bool {
	if errors.Is(err, kerr.StaleMemberEpoch) {
		hasNext := ms.awaitNextGeneration(ctx, g)
		if hasNext {
			return true
		}
	}
	isTopicMissing := member.IsAny(err, kerr.UnknownTopicOrPartition, kerr.UnknownTopicID)
	if !kerr.IsRetriable(err) || isTopicMissing {
		return false
	}
	return wait.UpTo(time.Second).Sleep(ctx, failures)
}

// offsetCommit returns a request that commits the positions of keys under the current generation.
func (ms *membership) offsetCommit(keys []partitionKey, positions map[partitionKey]scheduler.Position, topics map[string]query.Topic) kmsg.Request {
	group := txnsession.GroupOf(ms.cl)
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group = group.Group
	req.MemberID = group.MemberID
	req.Generation = group.Generation
	req.InstanceID = group.InstanceID
	byTopic := make(map[string][]kmsg.OffsetCommitRequestTopicPartition)
	for _, key := range keys {
		p := kmsg.NewOffsetCommitRequestTopicPartition()
		p.Partition = key.index
		p.Offset = positions[key].Offset
		p.Metadata = new("")
		byTopic[key.topic] = append(byTopic[key.topic], p)
	}
	for name, partitions := range byTopic {
		t := kmsg.NewOffsetCommitRequestTopic()
		t.Topic = name
		t.TopicID = topics[name].ID
		t.Partitions = partitions
		req.Topics = append(req.Topics, t)
	}
	return req
}

// offsetCommitErr returns the error of the first partition that has one.
func offsetCommitErr(resp *kmsg.OffsetCommitResponse) error {
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode != 0 {
				return kerr.ErrorForCode(p.ErrorCode)
			}
		}
	}
	return nil
}
