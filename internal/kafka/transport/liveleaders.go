package transport

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
)

const (
	// liveFor is how long a broker counts as alive after it has responded to a Produce.
	liveFor = time.Second
	// probeLimit bounds the query of LedBy, which may outlast its caller.
	probeLimit = 5 * time.Second
)

// produceTimes records when each broker last responded to a Produce.
type produceTimes struct {
	mu sync.Mutex
	at map[int32]time.Time
}

// note records the result of a Produce to node. A failure erases the time of the last response.
func (t *produceTimes) note(node int32, responded bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !responded {
		delete(t.at, node)
		return
	}
	if t.at == nil {
		t.at = make(map[int32]time.Time)
	}
	t.at[node] = time.Now()
}

// TrustsLeader reports whether node may be taken for a partition's live leader without a query, because it has
// responded to this client's last Produce, and recently. Metadata cannot tell: the cache may be minutes old, and
// the controller takes 9 s to notice a crash.
//
// A mistake lasts until a follower takes over, so a partition without followers is never trusted.
func (c *Client) TrustsLeader(node int32, topic string, partition int32) bool {
	cached := c.CachedTopic(topic)
	isKnown := cached != nil && int(partition) < len(cached.Partitions)
	if !isKnown || cached.Partitions[partition].HasOneReplica {
		return false
	}
	t := &c.produceTimes
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Since(t.at[node]) < liveFor
}

// LedBy returns those of the partitions that a broker confirms it leads, at their cached leader epochs. It
// tries once, and returns none if that fails or ctx is done first.
//
// ctx does not cancel the query, because kgo would abandon its dial. If the handshake took longer than callers
// wait, each of them would then dial again, and wait in vain.
func (c *Client) LedBy(ctx context.Context, node int32, partitions map[string][]int32) map[string][]int32 {
	led := make(chan map[string][]int32, 1)
	probe := func() {
		bounded, cancel := context.WithTimeout(c.ctx, probeLimit)
		defer cancel()
		led <- c.probeLeader(bounded, node, partitions, func() bool { return ctx.Err() != nil })
	}
	if ctx.Err() != nil {
		return nil
	}
	running := c.spawn(probe)
	if !running {
		return nil
	}
	select {
	case confirmed := <-led:
		return confirmed
	case <-ctx.Done():
		return nil
	}
}

// probeLeader sends the ListOffsets of LedBy, and returns the partitions that have no error. It starts
// a refresh of the topics for which the broker has rejected a partition.
func (c *Client) probeLeader(ctx context.Context, node int32, partitions map[string][]int32, isAbandoned func() bool) map[string][]int32 {
	req := request.ListOffsets(request.Latest, request.ReadUncommitted, request.Topics(partitions)...)
	for _, rt := range req.Topics {
		topic := c.CachedTopic(rt.Topic)
		for i := range rt.Partitions {
			if rp := &rt.Partitions[i]; topic != nil && int(rp.Partition) < len(topic.Partitions) {
				rp.CurrentLeaderEpoch = topic.Partitions[rp.Partition].LeaderEpoch
			}
		}
	}
	res := c.lookup.Do(ctx, Call{
		Target:      Node(node),
		New:         func() kmsg.Request { return req },
		StopIf:      func(Result) bool { return true },
		IsAbandoned: isAbandoned,
	})
	if res.Err != nil {
		return nil
	}
	led := make(map[string][]int32)
	for _, rt := range res.Resp.(*kmsg.ListOffsetsResponse).Topics {
		for _, rp := range rt.Partitions {
			if rp.ErrorCode == 0 {
				led[rt.Topic] = append(led[rt.Topic], rp.Partition)
			}
		}
		if len(led[rt.Topic]) < len(partitions[rt.Topic]) {
			c.RefreshTopics(rt.Topic)
		}
	}
	return led
}
