package transport

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/wait"
)

const (
	// topicSpacing is the shortest time between two requests for a topic.
	topicSpacing = 50 * time.Millisecond
	// topicBound is how long one request may take, its retries included.
	topicBound = 10 * time.Second
)

// topicLoad is one Metadata request and the topics it covers.
type topicLoad struct {
	names map[string]struct{}
	done  chan struct{}
}

// RefreshTopics reloads topic metadata. The returned channel is closed when a request sent
// after this call has updated the cache or failed, or when the client is closed. One
// request is in flight at a time; names passed in the meantime are batched into the next.
func (c *Client) RefreshTopics(names ...string) <-chan struct{} {
	tc := &c.topics
	tc.mu.Lock()
	defer tc.mu.Unlock()
	if tc.next == nil {
		tc.next = &topicLoad{names: make(map[string]struct{}), done: make(chan struct{})}
	}
	load := tc.next
	for _, name := range names {
		tc.entryLocked(name)
		load.names[name] = struct{}{}
	}
	if !tc.loading {
		tc.loading = c.spawn(tc.run)
		if !tc.loading { // the client is closed
			tc.next = nil
			tc.lastErr = kgo.ErrClientClosed
			close(load.done)
		}
	}
	return load.done
}

// run sends requests until there is none to send.
func (tc *topicCache) run() {
	for {
		if delay := tc.spacing(); delay > 0 {
			wait.Sleep(tc.c.ctx, delay) // if the client is closed, load fails
		}
		tc.mu.Lock()
		load := tc.next
		tc.next = nil
		if load == nil {
			tc.loading = false
			tc.mu.Unlock()
			return
		}
		now := time.Now()
		for name := range load.names {
			tc.entryLocked(name).requestedAt = now
		}
		tc.mu.Unlock()

		topics, err := tc.load(load.names)
		tc.mu.Lock()
		tc.lastErr = err
		for _, t := range topics {
			e := tc.entryLocked(t.Name)
			before := e.topic.Load()
			e.update(t)
			if t.hasLostLeader(before) {
				tc.c.NoteOutage() // a leader that is fenced, but still running, only says that it is not the leader
			}
		}
		tc.mu.Unlock()
		close(load.done)
	}
}

// spacing returns how long to delay the next request. There is no delay if any of its
// topics was not requested within the last topicSpacing.
func (tc *topicCache) spacing() time.Duration {
	tc.mu.Lock()
	defer tc.mu.Unlock()
	if tc.next == nil || len(tc.next.names) == 0 {
		return 0
	}
	wait := topicSpacing
	for name := range tc.next.names {
		wait = min(wait, topicSpacing-time.Since(tc.entryLocked(name).requestedAt))
	}
	return wait
}

// load sends one Metadata request.
func (tc *topicCache) load(names map[string]struct{}) ([]*Topic, error) {
	if len(names) == 0 {
		return nil, nil
	}
	cl, err := tc.c.lookup.lazy.client()
	if err != nil {
		return nil, err
	}
	req := request.Metadata(slices.Collect(maps.Keys(names))...)
	req.AllowAutoTopicCreation = tc.auto
	ctx, cancel := context.WithTimeout(tc.c.ctx, topicBound)
	defer cancel()
	// This uses kgo's Client.Request, which tries several brokers and learns broker
	// addresses from the response.
	resp, err := hedged(ctx, tc.c, knownBrokers(cl), func(ctx context.Context, _ int) (*kmsg.MetadataResponse, error) {
		mine := *req
		return mine.RequestWith(ctx, cl)
	})
	if err != nil {
		tc.c.log.Log(kgo.LogLevelDebug, "unable to load topics", "topics", len(names), "err", err)
		return nil, err
	}
	topics := make([]*Topic, 0, len(resp.Topics))
	for i := range resp.Topics {
		if t := newTopic(&resp.Topics[i]); t != nil {
			topics = append(topics, t)
		}
	}
	return topics, codeErrorOrNil(resp.ErrorCode)
}

// newTopic converts a topic in a Metadata response. It returns nil if the topic has no
// name.
func newTopic(rt *kmsg.MetadataResponseTopic) *Topic {
	if rt.Topic == nil {
		return nil
	}
	t := &Topic{Name: *rt.Topic, ID: rt.TopicID, Err: codeErrorOrNil(rt.ErrorCode), At: time.Now()}
	if t.Err == nil && len(rt.Partitions) == 0 {
		t.Err = kerr.LeaderNotAvailable // the topic is being created
	}
	t.Partitions = make([]Partition, len(rt.Partitions))
	for i := range t.Partitions {
		t.Partitions[i] = Partition{Leader: -1, LeaderEpoch: -1, Err: kerr.UnknownTopicOrPartition}
	}
	for _, rp := range rt.Partitions {
		if int(rp.Partition) < 0 || int(rp.Partition) >= len(t.Partitions) {
			continue // the response omits a partition, which keeps its error from above
		}
		p := Partition{Leader: rp.Leader, LeaderEpoch: rp.LeaderEpoch, InSync: len(rp.ISR) >= len(rp.Replicas), Err: codeErrorOrNil(rp.ErrorCode)}
		p.HasOneReplica = len(rp.Replicas) == 1
		p.LacksMajority = !p.InSync && 2*len(rp.ISR) <= len(rp.Replicas)
		if p.Err == nil && p.Leader < 0 {
			p.Err = kerr.LeaderNotAvailable
		}
		t.Partitions[rp.Partition] = p
	}
	return t
}

func codeErrorOrNil(code int16) error {
	if code == 0 {
		return nil
	}
	return codeError(code, "")
}
