package transport

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/request"
)

// This file supports the repair of lost markers: see internal/txn/markerrepair.

// outages is what a client has noticed of brokers that went away.
type outages struct {
	disruptions atomic.Uint64
	lastOutage  atomic.Uint64 // value of disruptions after the last disruption that was an outage
	releases    releases

	watcher door.Slot // holds the client's one watcher of lost markers
}

// Disruptions counts the failed attempts whose error satisfies [IsDisruption]. It does not
// change on a healthy cluster.
func (c *Client) Disruptions() uint64 { return c.topics.outages.disruptions.Load() }

// NoteDisruption increments Disruptions.
func (c *Client) NoteDisruption() { c.topics.outages.disruptions.Add(1) }

// NoteOutage is NoteDisruption for a broker that is unreachable, or a partition or group that none serves.
func (c *Client) NoteOutage() {
	o := &c.topics.outages
	count := o.disruptions.Add(1)
	// Raise lastOutage to count, unless a concurrent call has raised it further.
	for {
		last := o.lastOutage.Load()
		if last >= count {
			return
		}
		if o.lastOutage.CompareAndSwap(last, count) {
			return
		}
	}
}

// hasLostLeader reports whether a partition has no leader that had one in an earlier version of t, which may be nil.
func (t *Topic) hasLostLeader(before *Topic) bool {
	if before == nil {
		return false
	}
	for i := range min(len(t.Partitions), len(before.Partitions)) {
		if t.Partitions[i].Leader < 0 && before.Partitions[i].Leader >= 0 {
			return true
		}
	}
	return false
}

// OutageSince reports whether there was an outage after Disruptions returned count. A leader or coordinator
// that hands over to another broker causes none.
func (c *Client) OutageSince(count uint64) bool { return c.topics.outages.lastOutage.Load() > count }

// NoteRetry counts a retry if it is a disruption. A repaired marker is reported as a retry of
// WriteTxnMarkers, and must not cause the next check.
func (c *Client) NoteRetry(r Retry) {
	switch {
	case r.Key == int16(kmsg.WriteTxnMarkers), !IsDisruption(r.Err):
	case isHandover(r.Err):
		c.NoteDisruption()
	default:
		c.NoteOutage()
	}
}

// isHandover reports whether err means that a leader or coordinator is handing over to another broker.
func isHandover(err error) bool {
	ke, _ := errors.AsType[*kerr.Error](err)
	return slices.Contains([]*kerr.Error{kerr.NotLeaderForPartition, kerr.FencedLeaderEpoch, kerr.NotCoordinator, kerr.CoordinatorLoadInProgress}, ke)
}

// OnBrokerWrite counts a broken connection that kgo may replace without reporting an error.
func (w watcher) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, err error) {
	if err == nil {
		w.c.NoteWrite(kmsg.Key(key))
	} else if !errors.Is(err, context.Canceled) {
		w.c.NoteOutage()
	}
}

// IsDisruption reports whether the error of a failed attempt may mean that a leader or a
// coordinator went away.
func IsDisruption(err error) bool {
	ke, ok := errors.AsType[*kerr.Error](err)
	if !ok {
		return err != nil
	}
	switch ke {
	case kerr.NotLeaderForPartition, kerr.LeaderNotAvailable, kerr.FencedLeaderEpoch, kerr.KafkaStorageError,
		kerr.NotCoordinator, kerr.CoordinatorNotAvailable, kerr.CoordinatorLoadInProgress,
		kerr.RequestTimedOut, kerr.NetworkException:
		return true
	}
	return false
}

// MarkerWatcher returns the place of the client's one watcher of lost markers.
func (c *Client) MarkerWatcher() *door.Slot { return &c.topics.outages.watcher }

// Go runs fn in a goroutine that Close cancels and waits for. After Close it does nothing.
func (c *Client) Go(fn func(context.Context)) { c.spawn(func() { fn(c.ctx) }) }

// Coordinator returns the node of a coordinator. It sends no request if the node is cached.
func (c *Client) Coordinator(ctx context.Context, of Target) (int32, error) {
	return c.lookup.resolve(ctx, of)
}

// Leaders returns the current metadata of topics, and the live brokers. Unlike RefreshTopics,
// it never creates a topic.
func (c *Client) Leaders(ctx context.Context, names ...string) (map[string]*Topic, []int32, error) {
	return c.LeadersAt(ctx, AnyNode(), names...)
}

// LeadersAt is Leaders according to one broker. Another's metadata may be seconds behind.
func (c *Client) LeadersAt(ctx context.Context, at Target, names ...string) (map[string]*Topic, []int32, error) {
	return c.lookup.Leaders(ctx, at, names...)
}

// Leaders is [Client.LeadersAt] on this lane.
func (l *Lane) Leaders(ctx context.Context, at Target, names ...string) (map[string]*Topic, []int32, error) {
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	res := l.Do(ctx, Call{
		Target:     at,
		MinVersion: 7, // the first with leader epochs
		SharedAs:   "leaders of " + strings.Join(names, " "),
		New:        func() kmsg.Request { return request.Metadata(names...) },
		Code:       func(r kmsg.Response) (int16, string) { return r.(*kmsg.MetadataResponse).ErrorCode, "" },
	})
	if res.Err != nil {
		return nil, nil, res.Err
	}
	resp := res.Resp.(*kmsg.MetadataResponse)
	topics := make(map[string]*Topic, len(resp.Topics))
	for i := range resp.Topics {
		if t := newTopic(&resp.Topics[i]); t != nil {
			topics[t.Name] = t
		}
	}
	return topics, nodeIDs(resp), nil
}

// Producer is a producer's state in a partition.
type Producer = kmsg.DescribeProducersResponseTopicPartitionActiveProducer

// OpenProducers returns, by partition, the producers that have an open transaction there. It
// needs READ on the topic.
func (c *Client) OpenProducers(ctx context.Context, leader int32, topic string, partitions ...int32) (map[int32][]Producer, Result) {
	var open map[int32][]Producer
	res := c.lookup.Do(ctx, Call{
		Target:   Node(leader),
		SharedAs: fmt.Sprint("producers of ", topic, partitions),
		New: func() kmsg.Request {
			return request.DescribeProducers(request.Topic{Name: topic, Partitions: partitions})
		},
		Code: func(r kmsg.Response) (int16, string) {
			var worst int16
			open = make(map[int32][]Producer)
			for _, rt := range r.(*kmsg.DescribeProducersResponse).Topics {
				for _, rp := range rt.Partitions {
					worst = WorseCode(keyDescribeProducers, worst, rp.ErrorCode)
					open[rp.Partition] = nil
					for _, p := range rp.ActiveProducers {
						if p.CurrentTxnStartOffset >= 0 {
							open[rp.Partition] = append(open[rp.Partition], p)
						}
					}
				}
			}
			return CheckComplete(worst, "", len(open), len(partitions))
		},
	})
	return open, res
}

// TransactionalIDs returns the transactional IDs that the user may describe, and only those of
// the given producers if there are any. It queries every broker.
func (c *Client) TransactionalIDs(ctx context.Context, producers ...int64) (ids []string, _ error) {
	nodes, err := c.Brokers(ctx)
	if err != nil {
		return nil, err
	}
	for _, node := range nodes {
		res := c.lookup.Do(ctx, Call{
			Target: Node(node),
			New:    func() kmsg.Request { return request.ListTransactions(producers...) },
			Code:   func(r kmsg.Response) (int16, string) { return r.(*kmsg.ListTransactionsResponse).ErrorCode, "" },
		})
		if res.Err != nil {
			return nil, res.Err
		}
		for _, t := range res.Resp.(*kmsg.ListTransactionsResponse).TransactionStates {
			ids = append(ids, t.TransactionalID)
		}
	}
	return ids, nil
}
