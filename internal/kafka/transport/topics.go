package transport

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
)

// Topic is an immutable snapshot of a topic's metadata.
type Topic struct {
	Name       string
	ID         [16]byte // zero: the cluster has no topic IDs
	Partitions []Partition
	Err        error     // error of the whole topic, such as kerr.UnknownTopicOrPartition
	At         time.Time // when the Metadata response was read
}

// Partition is one partition of a Topic.
type Partition struct {
	Leader        int32 // -1: none
	LeaderEpoch   int32 // -1: unknown
	InSync        bool  // all replicas are in sync
	LacksMajority bool  // at most half of the replicas are in sync
	HasOneReplica bool
	Err           error
}

// topicCache caches metadata for the topics in use. Reads are lock-free, and an entry's
// topic is replaced atomically. kgo's RequestCachedMetadata is unsuitable because it
// ignores leader hints in error responses (KIP-951) and copies everything on each call.
type topicCache struct {
	c      *Client
	maxAge time.Duration
	auto   bool // create missing topics

	outages outages

	entries sync.Map // topic name to *topicEntry; writes are under mu

	mu      sync.Mutex  // guards what follows
	next    *topicLoad  // the next request; nil: none
	loading bool        // the goroutine of run is active
	lastErr error       // error of the last request
	timer   *time.Timer // starts the next background refresh; nil if none is scheduled
	stopped bool
}

// topicEntry is a topic in use.
type topicEntry struct {
	topic atomic.Pointer[Topic]
	used  atomic.Bool // the topic was used since the last background refresh

	// Guarded by the cache's mutex:
	requestedAt    time.Time // when the last request for it was sent
	staleResponses int       // consecutive responses with older leaders than the cache
}

func (tc *topicCache) entry(name string) *topicEntry {
	e, ok := tc.entries.Load(name)
	if !ok {
		return nil
	}
	return e.(*topicEntry)
}

// CachedTopic returns the cached metadata of a topic, nil if there is none. It takes no lock
// and allocates nothing.
func (c *Client) CachedTopic(name string) *Topic {
	e := c.topics.entry(name)
	if e == nil {
		return nil
	}
	if !e.used.Load() {
		e.used.Store(true)
	}
	return e.topic.Load()
}

// Topic returns a topic's metadata. If the cache has no entry or holds an error, it queries
// the brokers until one responds or ctx is done. For a missing topic, it returns a *Topic
// whose Err is kerr.UnknownTopicOrPartition.
func (c *Client) Topic(ctx context.Context, name string) (*Topic, error) {
	if t := c.CachedTopic(name); t != nil && t.Err == nil {
		return t, nil
	}
	retry := c.newRetrier(keyMetadata, "the metadata of a topic")
	for {
		begun := time.Now()
		select {
		case <-c.RefreshTopics(name):
		case <-ctx.Done():
			return nil, newContextError(ctx, cmp.Or(c.Unreachable(), retry.last))
		}
		if t := c.CachedTopic(name); t != nil && !t.At.Before(begun) {
			retry.wait.Over()
			return t, nil
		}
		err := c.topics.failure()
		if again, err := c.canRetryLookup(c.RetryLogin(err)); !again {
			return nil, err
		}
		if err := retry.backOff(ctx, -1, true, err, "topic", name); err != nil {
			return nil, err
		}
	}
}

// LeaderHint caches the leader reported in an error response (KIP-951) if its epoch is
// newer than the cached leader's.
func (c *Client) LeaderHint(topic string, partition, leader, epoch int32) {
	if leader < 0 || partition < 0 {
		return
	}
	tc := &c.topics
	tc.mu.Lock()
	defer tc.mu.Unlock()
	e := tc.entry(topic)
	if e == nil {
		return
	}
	t := e.topic.Load()
	isKnown := t != nil && int(partition) < len(t.Partitions)
	if !isKnown || epoch <= t.Partitions[partition].LeaderEpoch {
		return
	}
	with := *t
	with.Partitions = slices.Clone(t.Partitions)
	with.Partitions[partition] = Partition{Leader: leader, LeaderEpoch: epoch}
	e.topic.Store(&with)
}

// maxStaleResponses is how many consecutive responses may report older leaders or fewer partitions than
// the cache before they are accepted. kgo uses the same limit.
const maxStaleResponses = 5

// update caches t. Cached leaders with a newer epoch are retained, because the responding
// broker may lag behind others. So are partitions that t lacks: a topic never loses any, and
// with the smaller count, keys would return to their old partitions.
func (e *topicEntry) update(t *Topic) {
	isStale := false
	cached := e.topic.Load()
	isSameTopic := cached != nil && cached.ID == t.ID && t.ID != ([16]byte{}) // and not a recreated one
	if isSameTopic {
		for i := range min(len(cached.Partitions), len(t.Partitions)) {
			epoch := t.Partitions[i].LeaderEpoch // -1: the partition has no leader now
			hasOlderLeader := epoch >= 0 && epoch < cached.Partitions[i].LeaderEpoch
			if hasOlderLeader && e.staleResponses < maxStaleResponses {
				t.Partitions[i] = cached.Partitions[i]
				isStale = true
			}
		}
		lacksPartitions := t.Err == nil && len(t.Partitions) < len(cached.Partitions)
		if lacksPartitions && e.staleResponses < maxStaleResponses {
			t.Partitions = append(t.Partitions, cached.Partitions[len(t.Partitions):]...)
			isStale = true
		}
	}
	if isStale {
		e.staleResponses++
	} else {
		e.staleResponses = 0
	}
	e.topic.Store(t)
}

// entryLocked returns the entry for a topic, creating it if necessary.
func (tc *topicCache) entryLocked(name string) *topicEntry {
	e := tc.entry(name)
	if e == nil {
		e = new(topicEntry)
		e.used.Store(true)
		tc.entries.Store(name, e)
		tc.scheduleLocked()
	}
	return e
}

// omittedTopicError is the error of a topic that a Metadata response lacks. It is retried like
// UNKNOWN_SERVER_ERROR, and so not forever.
type omittedTopicError struct{}

func (omittedTopicError) Error() string { return "the Metadata response omits the topic" }
func (omittedTopicError) Unwrap() error { return kerr.UnknownServerError }

// failure returns why the last request has not loaded a topic.
func (tc *topicCache) failure() error {
	tc.mu.Lock()
	defer tc.mu.Unlock()
	if tc.lastErr == nil {
		return omittedTopicError{}
	}
	return tc.lastErr
}

// scheduleLocked schedules the next background refresh.
func (tc *topicCache) scheduleLocked() {
	if tc.timer == nil && !tc.stopped {
		tc.timer = time.AfterFunc(tc.maxAge, tc.refreshUsed)
	}
}

// refreshUsed reloads the topics used since the last refresh and evicts the rest.
func (tc *topicCache) refreshUsed() {
	tc.mu.Lock()
	var used []string
	for name, e := range tc.entries.Range {
		if e.(*topicEntry).used.Swap(false) {
			used = append(used, name.(string))
		} else {
			tc.entries.Delete(name)
		}
	}
	tc.timer = nil
	if len(used) > 0 {
		tc.scheduleLocked()
	}
	tc.mu.Unlock()
	if len(used) > 0 {
		tc.c.RefreshTopics(used...)
	}
}

func (tc *topicCache) stop() {
	tc.mu.Lock()
	defer tc.mu.Unlock()
	tc.stopped = true
	if tc.timer != nil {
		tc.timer.Stop()
	}
}
