package txnsession

import (
	"context"
	"math"
	"slices"
	"time"
	"unicode/utf16"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

const offsetsTopic = "__consumer_offsets"

// blockedAfter is how long a transaction must stay open before it may be one with a lost marker.
const (
	blockedAfter = time.Second
	blockedPause = 100 * time.Millisecond
)

// blockedPartitions returns the partitions in which a transaction stays open for blockedAfter. It
// needs only DESCRIBE on the topic.
func blockedPartitions(ctx context.Context, tc *transport.Client, at topicAt, parts []int32) ([]int32, transport.Result) {
	ends, res := listEnds(ctx, tc, at, parts, false)
	for began := time.Now(); res.Err == nil; {
		var stable map[int32]int64
		if stable, res = listEnds(ctx, tc, at, parts, true); res.Err != nil {
			break
		}
		parts = slices.DeleteFunc(slices.Clone(parts), func(p int32) bool { return stable[p] >= ends[p] })
		if len(parts) == 0 || time.Since(began) >= blockedAfter {
			return parts, res
		}
		res.Err = sleep(ctx, blockedPause)
	}
	return nil, res
}

// listEnds returns the high watermarks, or the last stable offsets.
func listEnds(ctx context.Context, tc *transport.Client, at topicAt, parts []int32, stable bool) (map[int32]int64, transport.Result) {
	const latest, readCommitted = -1, 1
	call := transport.ListOffsets(at.leader, at.topic, latest, parts...)
	if uncommitted := call.New; stable {
		call.New = func() kmsg.Request {
			req := uncommitted().(*kmsg.ListOffsetsRequest)
			req.IsolationLevel = readCommitted
			return req
		}
	}
	res := tc.Lookup().Do(ctx, call)
	if res.Err != nil {
		return nil, res
	}
	ends := make(map[int32]int64, len(parts))
	for _, rt := range res.Resp.(*kmsg.ListOffsetsResponse).Topics {
		for _, rp := range rt.Partitions {
			ends[rp.Partition] = rp.Offset
		}
	}
	return ends, res
}

// offsetsPending reports whether one of a group's offsets belongs to an open transaction for as long as
// patience.
func offsetsPending(ctx context.Context, tc *transport.Client, group string, offsets map[string][]int32, patience time.Duration) (bool, error) {
	for began := time.Now(); ; {
		pending := false
		res := tc.Lookup().Do(ctx, transport.Call{
			Target:     transport.GroupCoordinator(group),
			MinVersion: 7, // the first with RequireStable
			MaxVersion: 7, // later versions batch groups
			New:        func() kmsg.Request { return stableOffsetsRequest(group, offsets) },
			Code: func(r kmsg.Response) (int16, string) {
				resp := r.(*kmsg.OffsetFetchResponse)
				for _, rt := range resp.Topics {
					for _, rp := range rt.Partitions {
						pending = pending || rp.ErrorCode == kerr.UnstableOffsetCommit.Code
					}
				}
				if resp.ErrorCode == kerr.UnstableOffsetCommit.Code || resp.ErrorCode == kerr.GroupIDNotFound.Code {
					pending = pending || resp.ErrorCode == kerr.UnstableOffsetCommit.Code
					return 0, ""
				}
				return resp.ErrorCode, ""
			},
		})
		if res.Err != nil || !pending || time.Since(began) >= patience {
			return pending, res.Err
		}
		if err := sleep(ctx, blockedPause); err != nil {
			return false, err
		}
	}
}

// offsetsPartition returns the partition that stores a group's offsets and its leader, if the ACLs
// allow. Kafka chooses it by Java's hash code of the name.
func offsetsPartition(ctx context.Context, tc *transport.Client, group string) (_ partition, leader int32, ok bool) {
	topics, _, _ := tc.Leaders(ctx, offsetsTopic)
	topic := topics[offsetsTopic]
	if topic == nil || len(topic.Partitions) == 0 {
		return partition{}, -1, false
	}
	var hash int32
	for _, unit := range utf16.Encode([]rune(group)) {
		hash = 31*hash + int32(unit)
	}
	if hash == math.MinInt32 {
		hash = 0
	}
	part := max(hash, -hash) % int32(len(topic.Partitions))
	leader = topic.Partitions[part].Leader
	return partition{offsetsTopic, part}, leader, leader >= 0
}
