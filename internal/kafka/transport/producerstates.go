package transport

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/wait"
)

// producerStatesChunk bounds a response, which lists every producer of each partition.
const producerStatesChunk = 64

// ProducerState is a producer's state in one partition.
type ProducerState struct {
	Producer

	Topic     string
	Partition int32
	Leader    int32
}

// ProducerStates returns the state of the producers in every partition of the cluster that the user
// may read. Concurrent calls share their requests.
//
// It returns an error along with the states that it has found, unless it has described each partition that
// existed when it began. It retries those that have a leader for a few seconds, or until isEnough returns true.
func (c *Client) ProducerStates(ctx context.Context, isEnough func([]ProducerState) bool, producerIDs ...int64) ([]ProducerState, error) {
	var states []ProducerState
	var missing map[item]int32 // the leader of each partition that is not described yet
	for attempt := 1; ; attempt++ {
		leaders, err := c.allLeaders(ctx)
		if err != nil {
			return states, err
		}
		if attempt > 1 { // on a cluster that keeps creating topics, the search would never be complete
			maps.DeleteFunc(leaders, func(p item, _ int32) bool {
				_, isMissing := missing[p]
				return !isMissing
			})
		}
		missing = leaders
		found, done, err := c.producerStatesAtAll(ctx, missing, producerIDs)
		states = append(states, found...)
		for _, p := range done {
			delete(missing, p)
		}
		mayFindMore := slices.ContainsFunc(slices.Collect(maps.Values(missing)), func(leader int32) bool { return leader >= 0 })
		if !mayFindMore || attempt == producerStatesAttempts || isEnough(states) {
			return states, err
		}
		if wait.SleepUnlessClosed(ctx, c.backoff(attempt), c.Done()) != nil {
			return states, err
		}
	}
}

// producerStatesAttempts lets a search follow leaders that move, and wait for a broker to create a new topic's logs.
const producerStatesAttempts = 6

// allLeaders returns the leader of each partition of the cluster, or -1 if it has none.
func (c *Client) allLeaders(ctx context.Context) (map[item]int32, error) {
	res := c.lookup.Do(ctx, Call{
		Target:   AnyNode(),
		SharedAs: "all topics",
		New:      func() kmsg.Request { return request.MetadataOfAll() },
		Code:     func(r kmsg.Response) (int16, string) { return r.(*kmsg.MetadataResponse).ErrorCode, "" },
	})
	if res.Err != nil {
		return nil, res.Err
	}
	leaders := make(map[item]int32)
	for _, rt := range res.Resp.(*kmsg.MetadataResponse).Topics {
		for _, rp := range rt.Partitions {
			leaders[item{Text(rt.Topic), rp.Partition}] = rp.Leader
		}
	}
	return leaders, nil
}

// producerStatesAtAll calls producerStatesAt for all leaders at the same time.
func (c *Client) producerStatesAtAll(ctx context.Context, leaders map[item]int32, producerIDs []int64) (states []ProducerState, done []item, failed error) {
	byLeader := make(map[int32][]item)
	for _, p := range slices.SortedFunc(maps.Keys(leaders), item.compare) { // so that concurrent calls form the same chunks
		byLeader[leaders[p]] = append(byLeader[leaders[p]], p)
	}
	var mu sync.Mutex
	var running sync.WaitGroup
	for leader, partitions := range byLeader {
		running.Go(func() {
			found, described, err := c.producerStatesAt(ctx, leader, partitions, producerIDs)
			mu.Lock()
			defer mu.Unlock()
			states = append(states, found...)
			done = append(done, described...)
			failed = errors.Join(failed, err)
		})
	}
	running.Wait()
	return states, done, failed
}

// producerStatesAt describes the partitions of one leader. done lists those that need no retry.
//
// It stops at a request that fails, because each further one might have to time out. It continues after a
// partition's error code, which says nothing about the other partitions.
func (c *Client) producerStatesAt(ctx context.Context, leader int32, partitions []item, producerIDs []int64) (states []ProducerState, done []item, err error) {
	if leader < 0 {
		return nil, nil, partitionError(partitions[0], kerr.LeaderNotAvailable)
	}
	for chunk := range slices.Chunk(partitions, producerStatesChunk) {
		res := c.lookup.Do(ctx, Call{
			Target:   Node(leader),
			SharedAs: fmt.Sprint("producers of ", chunk),
			New:      func() kmsg.Request { return describeProducersRequest(chunk) },
		})
		if res.Err != nil {
			return states, done, res.Err
		}
		for _, rt := range res.Resp.(*kmsg.DescribeProducersResponse).Topics {
			for _, rp := range rt.Partitions {
				if rp.ErrorCode != 0 && rp.ErrorCode != kerr.TopicAuthorizationFailed.Code {
					err = partitionError(item{rt.Topic, rp.Partition}, kerr.ErrorForCode(rp.ErrorCode))
					continue
				}
				done = append(done, item{rt.Topic, rp.Partition})
				for i := range rp.ActiveProducers {
					if slices.Contains(producerIDs, rp.ActiveProducers[i].ProducerID) {
						states = append(states, ProducerState{rp.ActiveProducers[i], rt.Topic, rp.Partition, leader})
					}
				}
			}
		}
	}
	return states, done, err
}

func partitionError(p item, err error) error {
	return fmt.Errorf("partition %d of topic %q: %w", p.partition, p.name, err)
}
