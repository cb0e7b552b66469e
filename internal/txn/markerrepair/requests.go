package markerrepair

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"
	"unicode/utf16"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

const (
	// blockedAfter is how long a transaction must stay open before it may be one with a lost marker.
	blockedAfter = time.Second
	// blockedPause is the time between two requests that look whether it is still open.
	blockedPause = 100 * time.Millisecond
)

// blockedPartitions returns the partitions in which a transaction stays open for blockedAfter.
func blockedPartitions(ctx context.Context, tc *transport.Client, leader int32, topic *transport.Topic, parts []int32) ([]int32, error) {
	ends, err := listEnds(ctx, tc, leader, topic, parts, request.ReadUncommitted)
	if err != nil {
		return nil, err
	}
	began := time.Now()
	for {
		stable, err := listEnds(ctx, tc, leader, topic, parts, request.ReadCommitted)
		if err != nil {
			return nil, err
		}
		parts = slices.DeleteFunc(slices.Clone(parts), func(p int32) bool { return stable[p] >= ends[p] })
		if len(parts) == 0 || time.Since(began) >= blockedAfter {
			return parts, nil
		}
		wait.Sleep(ctx, blockedPause)
		if err := context.Cause(ctx); err != nil {
			return nil, err
		}
	}
}

// sharedAs names a request for partitions at their leader epochs, so that concurrent checks send it once.
func sharedAs(request string, topic *transport.Topic, parts []int32) string {
	name := fmt.Append(nil, request, " of ", topic.Name)
	for _, part := range parts {
		name = fmt.Appendf(name, " %d@%d", part, topic.Partitions[part].LeaderEpoch)
	}
	return string(name)
}

// listEnds returns the high watermarks, or with ReadCommitted the last stable offsets. It fails unless the
// broker leads the partitions at topic's leader epochs.
func listEnds(ctx context.Context, tc *transport.Client, leader int32, topic *transport.Topic, parts []int32, isolation int8) (map[int32]int64, error) {
	call := query.ListOffsetsCall(leader, topic.Name, request.Latest, isolation, parts...)
	plain := call.New
	call.SharedAs = sharedAs(fmt.Sprint("ends, isolation=", isolation), topic, parts)
	call.New = func() kmsg.Request {
		req := plain().(*kmsg.ListOffsetsRequest)
		for i, part := range parts {
			req.Topics[0].Partitions[i].CurrentLeaderEpoch = topic.Partitions[part].LeaderEpoch
		}
		return req
	}
	res := tc.Lookup().Do(ctx, call)
	if res.Err != nil {
		return nil, leaderError(res)
	}
	return query.OffsetsOf(res.Resp), nil
}

// endsOfOldEpochs returns the offsets below which the records were written two or more leader epochs ago.
func endsOfOldEpochs(ctx context.Context, tc *transport.Client, leader int32, topic *transport.Topic, parts []int32) (map[int32]int64, error) {
	var ends map[int32]int64
	res := tc.Lookup().Do(ctx, transport.Call{
		Target:     transport.Node(leader),
		MinVersion: 3, // the first for clients
		SharedAs:   sharedAs("old epochs", topic, parts),
		StopIf:     func(transport.Result) bool { return true }, // the next check has new leaders
		New: func() kmsg.Request {
			rt := kmsg.OffsetForLeaderEpochRequestTopic{Topic: topic.Name}
			for _, part := range parts {
				now := topic.Partitions[part].LeaderEpoch
				rt.Partitions = append(rt.Partitions, kmsg.OffsetForLeaderEpochRequestTopicPartition{Partition: part, CurrentLeaderEpoch: now, LeaderEpoch: now - 2})
			}
			req := kmsg.NewPtrOffsetForLeaderEpochRequest()
			req.ReplicaID = -1
			req.Topics = append(req.Topics, rt)
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			var code int16
			ends = make(map[int32]int64, len(parts))
			for _, rt := range r.(*kmsg.OffsetForLeaderEpochResponse).Topics {
				for _, rp := range rt.Partitions {
					code = cmp.Or(code, rp.ErrorCode)
					ends[rp.Partition] = rp.EndOffset
				}
			}
			return transport.CheckComplete(code, "", len(ends), len(parts))
		},
	})
	if err := leaderError(res); err != nil && !isFinal(err) {
		return nil, err
	}
	if res.Err != nil || slices.Min(slices.Collect(maps.Values(ends))) < 0 { // the leader does not say, so any record may be old
		return listEnds(ctx, tc, leader, topic, parts, request.ReadUncommitted)
	}
	return ends, nil
}

// offsetsPending reports whether one of a group's offsets belongs to an open transaction for as long as
// patience.
func offsetsPending(ctx context.Context, tc *transport.Client, group string, offsets Offsets, patience time.Duration) (bool, error) {
	began := time.Now()
	for {
		_, pending, err := fetchOffsets(ctx, tc, group, offsets, true)
		if err != nil || !pending || time.Since(began) >= patience {
			return pending, err
		}
		if !wait.Sleep(ctx, blockedPause) {
			return false, context.Cause(ctx)
		}
	}
}

// fetchOffsets returns a group's committed offsets for the partitions of a set. With stable, it also reports whether
// an open transaction has sent one.
func fetchOffsets(ctx context.Context, tc *transport.Client, group string, of Offsets, stable bool) (committed Offsets, pending bool, _ error) {
	res := tc.Lookup().Do(ctx, transport.Call{
		Target:     transport.GroupCoordinator(group),
		MinVersion: 7, // the first with RequireStable
		MaxVersion: 7, // later versions batch groups
		New: func() kmsg.Request {
			req := request.OffsetFetch(group, request.Topics(of.byTopic())...)
			req.RequireStable = stable
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			resp := r.(*kmsg.OffsetFetchResponse)
			committed = make(Offsets)
			pending = resp.ErrorCode == kerr.UnstableOffsetCommit.Code
			for _, rt := range resp.Topics {
				for _, rp := range rt.Partitions {
					committed[partition{Topic: rt.Topic, Index: rp.Partition}] = Offset{rp.Offset, transport.Text(rp.Metadata)}
					pending = pending || rp.ErrorCode == kerr.UnstableOffsetCommit.Code
				}
			}
			if resp.ErrorCode == kerr.UnstableOffsetCommit.Code || resp.ErrorCode == kerr.GroupIDNotFound.Code {
				return 0, ""
			}
			return resp.ErrorCode, ""
		},
	})
	return committed, pending, res.Err
}

// offsetsPartition returns the partition that stores a group's offsets and its metadata, if the ACLs
// allow. Kafka chooses it by Java's hash code of the name. Another broker than the coordinator might name a former
// leader, which responds to DescribeProducers from its own, older state.
func offsetsPartition(ctx context.Context, tc *transport.Client, group string) (partition, transport.Partition, bool) {
	topics, _, _ := tc.LeadersAt(ctx, transport.GroupCoordinator(group), coordinator.OffsetsTopic)
	topic := topics[coordinator.OffsetsTopic]
	if topic == nil || len(topic.Partitions) == 0 {
		return partition{}, transport.Partition{}, false
	}
	var hash int32
	for _, unit := range utf16.Encode([]rune(group)) {
		hash = 31*hash + int32(unit)
	}
	if hash == math.MinInt32 {
		hash = 0
	}
	part := max(hash, -hash) % int32(len(topic.Partitions))
	return partition{Topic: coordinator.OffsetsTopic, Index: part}, topic.Partitions[part], true
}
