package txnsession

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

var (
	errNotAssigned = errors.New("the group is rebalancing or has reassigned partitions of these records: abort, rewind and poll again")
	errProcessed   = errors.New("some of these records are already committed: abort, rewind and poll again")
)

// unstableBound limits the wait for another transaction's pending offsets, which may
// belong to a dead member or to the caller.
const unstableBound = 5 * time.Second

// verifyRuns returns an error if the member may not own the records of the call, or if they
// have been processed: see package polls. DescribeGroups does not report the generation, but if it
// is no longer that of the poll, TxnOffsetCommit fails.
func (o *offsetsSender) verifyRuns(ctx context.Context) error {
	unverified, err := o.group.runs.Unverified(o.call.offsets)
	if len(unverified) == 0 {
		return err
	}
	assigned, classic, err := o.assignmentOf(ctx)
	if err != nil {
		return err
	}
	var committed map[partition]kgo.EpochOffset
	if classic {
		committed, err = o.stableOffsets(ctx, unverified)
		if err != nil {
			return fmt.Errorf("unable to check the committed offsets: %w", err)
		}
	}
	for _, key := range unverified { // all of them, so that one Rewind is enough
		if classic && !slices.Contains(assigned[key.Topic], key.Index) {
			err = errNotAssigned
			continue
		}
		isVerified := o.group.runs.Verify(key, committed[key])
		if !isVerified {
			err = errProcessed
		}
	}
	return err
}

// assignmentOf returns the member's partitions. classic is false if no classic group has
// the member. Then either it uses KIP-848, where a partition moves only after its owner has
// revoked it, or it was removed and TxnOffsetCommit fails.
func (o *offsetsSender) assignmentOf(ctx context.Context) (assigned map[string][]int32, classic bool, err error) {
	res := o.s.lane.Do(ctx, transport.Call{
		Target: transport.GroupCoordinator(o.group.Group),
		New:    func() kmsg.Request { return request.DescribeGroups(o.group.Group) },
		Code: func(r kmsg.Response) (int16, string) {
			for _, g := range r.(*kmsg.DescribeGroupsResponse).Groups {
				return g.ErrorCode, ""
			}
			return kerr.UnknownServerError.Code, "the response omits the group"
		},
	})
	if errors.Is(res.Err, kerr.GroupIDNotFound) {
		return nil, false, nil
	}
	if res.Err != nil {
		return nil, false, fmt.Errorf("unable to check the assignment: %w", res.Err)
	}
	g := res.Resp.(*kmsg.DescribeGroupsResponse).Groups[0]
	m := slices.IndexFunc(g.Members, func(m kmsg.DescribeGroupsResponseGroupMember) bool { return m.MemberID == o.group.MemberID })
	if m < 0 {
		return nil, false, nil
	}
	balancers, err := balancersOf(o.group.consumer)
	if err != nil {
		return nil, true, err
	}
	b := slices.IndexFunc(balancers, func(b kgo.GroupBalancer) bool { return b.ProtocolName() == g.Protocol })
	if g.State != "Stable" || b < 0 {
		// Do not wait: with BlockRebalanceOnPoll, the rebalance waits for the caller.
		return nil, true, errNotAssigned
	}
	assigned, err = balancers[b].ParseSyncAssignment(g.Members[m].MemberAssignment)
	if err != nil {
		return nil, true, fmt.Errorf("unable to check the assignment: %w", err)
	}
	return assigned, true, nil
}

// stableOffsets returns the group's offsets for some partitions, once no
// transaction has any pending.
func (o *offsetsSender) stableOffsets(ctx context.Context, parts []partition) (map[partition]kgo.EpochOffset, error) {
	o.s.mu.Lock()
	mayBeOurs := slices.Contains(o.t.groups, o.group.Group) // this transaction's own offsets stay pending until it ends
	o.s.mu.Unlock()
	byTopic := make(map[string][]int32)
	for _, key := range parts {
		byTopic[key.Topic] = append(byTopic[key.Topic], key.Index)
	}
	began := time.Now()
	res := o.s.lane.Do(ctx, transport.Call{
		Target:     transport.GroupCoordinator(o.group.Group),
		MaxVersion: 7, // later versions batch groups
		New:        func() kmsg.Request { return request.StableOffsetFetch(o.group.Group, request.Topics(byTopic)...) },
		Code: func(r kmsg.Response) (int16, string) {
			resp := r.(*kmsg.OffsetFetchResponse)
			worst := resp.ErrorCode
			returned := 0
			for _, rt := range resp.Topics {
				returned += len(rt.Partitions)
				for _, rp := range rt.Partitions {
					worst = transport.WorseCode(int16(kmsg.OffsetFetch), worst, rp.ErrorCode)
				}
			}
			return transport.CheckComplete(worst, "", returned, len(parts))
		},
		StopIf: func(r transport.Result) bool {
			staysPending := r.Code == kerr.UnstableOffsetCommit.Code && (mayBeOurs || time.Since(began) > unstableBound)
			staysMissing := r.Code == kerr.UnknownTopicOrPartition.Code && time.Since(began) > coordinator.TopicBound
			return staysPending || staysMissing
		},
	})
	if res.Err != nil {
		return nil, res.Err
	}
	committed := make(map[partition]kgo.EpochOffset, len(parts))
	for _, rt := range res.Resp.(*kmsg.OffsetFetchResponse).Topics {
		for _, rp := range rt.Partitions {
			committed[partition{Topic: rt.Topic, Index: rp.Partition}] = kgo.EpochOffset{Epoch: rp.LeaderEpoch, Offset: rp.Offset}
		}
	}
	return committed, nil
}
