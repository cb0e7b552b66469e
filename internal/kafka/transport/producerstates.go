package transport

import (
	"context"
	"errors"
	"fmt"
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
// may read. Concurrent calls share their requests. If some partitions cannot be described before ctx
// is done, it returns an error along with the states in the others.
func (c *Client) ProducerStates(ctx context.Context, producerIDs ...int64) ([]ProducerState, error) {
	var states []ProducerState
	described := make(map[item]bool)
	for attempt := 1; ; attempt++ {
		byLeader, err := c.partitionsByLeader(ctx, described)
		if err != nil {
			return states, err
		}
		var mu sync.Mutex
		var leaders sync.WaitGroup
		var failed error
		for leader, partitions := range byLeader {
			leaders.Go(func() {
				found, done, err := c.producerStatesAt(ctx, leader, partitions, producerIDs)
				mu.Lock()
				defer mu.Unlock()
				states = append(states, found...)
				failed = errors.Join(failed, err)
				for _, p := range done {
					described[p] = true
				}
			})
		}
		leaders.Wait()
		if failed == nil || attempt == producerStatesAttempts {
			return states, failed
		}
		if err := wait.SleepUnlessClosed(ctx, c.backoff(attempt), c.Done()); err != nil {
			return states, failed
		}
	}
}

// producerStatesAttempts lets a search follow leaders that move.
const producerStatesAttempts = 3

// partitionsByLeader returns the partitions of all topics that have a leader, except for those in skip.
func (c *Client) partitionsByLeader(ctx context.Context, skip map[item]bool) (map[int32][]item, error) {
	res := c.lookup.Do(ctx, Call{
		Target:   AnyNode(),
		SharedAs: "all topics",
		New:      func() kmsg.Request { return request.MetadataOfAll() },
		Code:     func(r kmsg.Response) (int16, string) { return r.(*kmsg.MetadataResponse).ErrorCode, "" },
	})
	if res.Err != nil {
		return nil, res.Err
	}
	byLeader := make(map[int32][]item)
	for _, rt := range res.Resp.(*kmsg.MetadataResponse).Topics {
		for _, rp := range rt.Partitions {
			if p := (item{Text(rt.Topic), rp.Partition}); rp.Leader >= 0 && !skip[p] {
				byLeader[rp.Leader] = append(byLeader[rp.Leader], p)
			}
		}
	}
	for _, partitions := range byLeader { // so that concurrent calls form the same chunks
		slices.SortFunc(partitions, item.compare)
	}
	return byLeader, nil
}

// producerStatesAt describes the partitions of one leader. done lists those that need no retry.
//
// It stops at a request that fails, because each further one might have to time out. It continues after a
// partition's error code, which says nothing about the other partitions.
func (c *Client) producerStatesAt(ctx context.Context, leader int32, partitions []item, producerIDs []int64) (states []ProducerState, done []item, err error) {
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
					err = kerr.ErrorForCode(rp.ErrorCode)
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
