package writer_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// fakeCluster has the metadata, the hooks and the log of a netclient.
type fakeCluster struct {
	warnings  transport.Warnings
	mu        sync.Mutex
	topics    map[string]*transport.Topic
	refreshes map[string]int // by topic
	evicted   []string
	hints     []string
	onRefresh func() // called before a response
	silent    bool   // no broker responds to Metadata requests

	hooks    []kgo.Hook
	maxWrite int32
	log      logLines

	onRetry      func(transport.Retry)
	notedRetries atomic.Int32
	cacheReads   atomic.Int32
}

func newFakeCluster() *fakeCluster {
	return &fakeCluster{topics: make(map[string]*transport.Topic), refreshes: make(map[string]int)}
}

func topicID(b byte) (id [16]byte) { id[0] = b; return id }

// set has metadata name a topic with these leaders, one for each partition.
func (c *fakeCluster) set(name string, id byte, leaders ...int32) {
	t := &transport.Topic{Name: name, ID: topicID(id), At: time.Now()}
	for _, l := range leaders {
		t.Partitions = append(t.Partitions, transport.Partition{Leader: l})
	}
	c.put(t)
}

// remove has metadata say that a topic does not exist.
func (c *fakeCluster) remove(name string) {
	c.put(&transport.Topic{Name: name, Err: kerr.UnknownTopicOrPartition})
}

// evict removes a topic from the cache, as the netclient does with one that is not used.
func (c *fakeCluster) evict(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.topics, name)
	c.evicted = append(c.evicted, name)
}

func (c *fakeCluster) wasEvicted(name string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Contains(c.evicted, name)
}

func (c *fakeCluster) put(t *transport.Topic) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.topics[t.Name] = t
}

func (c *fakeCluster) CachedTopic(name string) *transport.Topic {
	c.cacheReads.Add(1)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.topics[name]
}

// Topic refreshes an evicted topic until the test has set it or ctx is done.
func (c *fakeCluster) Topic(ctx context.Context, name string) (*transport.Topic, error) {
	for {
		if t := c.CachedTopic(name); t != nil {
			return t, nil
		}
		if !c.wasEvicted(name) {
			return &transport.Topic{Name: name, Err: kerr.UnknownTopicOrPartition}, nil
		}
		select {
		case <-c.RefreshTopics(name):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (c *fakeCluster) RefreshTopics(names ...string) <-chan struct{} {
	done := make(chan struct{})
	time.AfterFunc(time.Millisecond, func() {
		defer close(done)
		c.mu.Lock()
		for _, name := range names {
			c.refreshes[name]++
			if t := c.topics[name]; t != nil && !c.silent {
				fresh := *t
				c.topics[name] = &fresh
			}
		}
		onRefresh := c.onRefresh
		c.mu.Unlock()
		if onRefresh != nil {
			onRefresh()
		}
	})
	return done
}

func (c *fakeCluster) refreshed(name string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.refreshes[name]
}

func (c *fakeCluster) LeaderHint(topic string, partition, leader, epoch int32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.hints = append(c.hints, fmt.Sprintf("%s/%d=%d@%d", topic, partition, leader, epoch))
	if old := c.topics[topic]; old != nil {
		t := *old
		t.Partitions = slices.Clone(old.Partitions)
		t.Partitions[partition].Leader = leader
		c.topics[topic] = &t
	}
}

func (c *fakeCluster) EachHook(fn func(kgo.Hook)) {
	for _, h := range c.hooks {
		fn(h)
	}
}

func (*fakeCluster) BrokerMetadata(node int32) kgo.BrokerMetadata {
	return kgo.BrokerMetadata{NodeID: node, Host: fmt.Sprintf("host%d", node)}
}

func (c *fakeCluster) Warnings() *transport.Warnings { return &c.warnings }

func (*fakeCluster) Unreachable() error               { return nil }
func (*fakeCluster) Throttled(int32) error            { return nil }
func (*fakeCluster) CoordinatorObstacle(string) error { return nil }

func (c *fakeCluster) NoteRetry(transport.Retry) { c.notedRetries.Add(1) }

func (c *fakeCluster) ReportRetry(r transport.Retry) {
	if c.onRetry != nil {
		c.onRetry(r)
	}
}

func (*fakeCluster) Done() <-chan struct{} { return nil }
func (c *fakeCluster) Logger() kgo.Logger  { return kgo.BasicLogger(&c.log, kgo.LogLevelDebug, nil) }

func (c *fakeCluster) Values() *transport.Values {
	if c.maxWrite > 0 {
		return &transport.Values{BrokerMaxWriteBytes: c.maxWrite}
	}
	return &transport.Values{BrokerMaxWriteBytes: 100 << 20} // kgo's default
}

// logLines are the lines that were logged.
type logLines struct {
	mu    sync.Mutex
	lines []string
}

func (l *logLines) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, string(line))
	return len(line), nil
}

// aboveDebug returns the lines of all levels but debug.
func (l *logLines) aboveDebug() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(l.lines), func(line string) bool { return strings.HasPrefix(line, "[DEBUG]") })
}
