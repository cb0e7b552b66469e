package group

import (
	"context"
	"maps"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/wait"
)

// listed is the result of ListOffsets for one partition.
type listed struct {
	offset, timestamp int64
	leaderEpoch       int32
}

// listUntilKnown repeats listOffsets for a few seconds, and deletes from timestamps the partitions that it has found.
// Running out of time is not an error. A request for the newest timestamp is sent only once, and is always deleted.
func (ms *membership) listUntilKnown(ctx context.Context, timestamps map[partitionKey]int64) (map[partitionKey]listed, error) {
	bounded, cancel := context.WithTimeout(ctx, query.CheckTimeout)
	defer cancel()
	all := make(map[partitionKey]listed)
	for failures := 1; len(timestamps) > 0; failures++ {
		found, err := ms.listOffsets(bounded, ms.cfg.isolationLevel, timestamps)
		maps.Copy(all, found)
		maps.DeleteFunc(timestamps, func(key partitionKey, t int64) bool {
			_, ok := found[key]
			return ok || t == request.MaxTimestamp // some brokers never list it
		})
		if len(timestamps) == 0 {
			break
		}
		if member.IsPermanent(ms.tc.RetryLogin(err)) {
			return nil, err
		}
		if !wait.UpTo(time.Second).Sleep(bounded, failures) {
			return all, ctx.Err()
		}
	}
	return all, nil
}

// listOffsets sends ListOffsets to the leaders. It returns what it has found, and one of the errors.
func (ms *membership) listOffsets(ctx context.Context, isolationLevel int8, timestamps map[partitionKey]int64) (found map[partitionKey]listed, err error) {
	byTopic := make(map[string][]int32)
	for key := range timestamps {
		byTopic[key.topic] = append(byTopic[key.topic], key.index)
	}
	timestamp := func(topic string, index int32) int64 { return timestamps[partitionKey{topic, index}] }
	req := request.ListOffsetsFunc(timestamp, isolationLevel, request.Topics(byTopic)...)
	found = make(map[partitionKey]listed)
	for _, shard := range ms.cl.RequestSharded(ctx, req) {
		if shard.Err != nil {
			err = shard.Err
			if sent, ok := shard.Req.(*kmsg.ListOffsetsRequest); ok && len(sent.Topics) > 0 && len(sent.Topics[0].Partitions) > 0 {
				err = partitionErr(sent.Topics[0].Topic, sent.Topics[0].Partitions[0].Partition, err)
			}
			continue
		}
		resp := shard.Resp.(*kmsg.ListOffsetsResponse)
		for _, t := range resp.Topics {
			for _, p := range t.Partitions {
				key := partitionKey{t.Topic, p.Partition}
				isSupported := timestamps[key] != request.MaxTimestamp || resp.Version >= request.MaxTimestampVersion
				if p.ErrorCode != 0 {
					err = partitionErr(t.Topic, p.Partition, kerr.ErrorForCode(p.ErrorCode))
				} else if isSupported {
					found[key] = listed{offset: p.Offset, timestamp: p.Timestamp, leaderEpoch: p.LeaderEpoch}
				}
			}
		}
	}
	return found, err
}

// listOwned looks up a timestamp in the owned partitions for which include returns true. It calls include under s.mu.
func (ms *membership) listOwned(ctx context.Context, isolationLevel int8, timestamp int64, include func(*assignment) bool) (map[partitionKey]listed, error) {
	timestamps := make(map[partitionKey]int64)
	ms.mu.Lock()
	for key, a := range ms.owned.partitions {
		if include(a) {
			timestamps[key] = timestamp
		}
	}
	ms.mu.Unlock()
	if len(timestamps) == 0 {
		return map[partitionKey]listed{}, nil
	}
	return ms.listOffsets(ctx, isolationLevel, timestamps)
}
