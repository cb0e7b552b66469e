package state

import (
	"context"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// contact knows whether compaction may have removed a tombstone that a view has not read (rule 5). A tombstone that
// was written after the view last read to the end stays for at least the retention. So the next read must finish
// within that time.
type contact struct {
	renewedAt time.Time     // the view has read all tombstones from before
	retention time.Duration // the topic's delete.retention.ms, but at least shortestRetention; 0 until it is known
}

const (
	// defaultRetention is Kafka's, for a user who may not read the topic's.
	defaultRetention = 24 * time.Hour
	// shortestRetention keeps a healthy view from loading again and again.
	shortestRetention = 3 * time.Second
	longestInterval   = 10 * time.Second
)

// interval returns the time between goals.
func (c *contact) interval() time.Duration { return min(c.retention/3, longestInterval) }

func (c *contact) untilNextGoal() time.Duration { return c.interval() - c.age() }

func (c *contact) age() time.Duration {
	return wait.Age(c.renewedAt)
}

func (c *contact) mayHaveMissedTombstones() bool { return c.age() > c.retention }

// learnRetention reads the setting at the start, and again after an interruption, since it may have been changed.
func (c *contact) learnRetention(ctx context.Context, tc *transport.Client, topic string) error {
	if wasInterrupted := c.age() > c.interval()+time.Second; c.retention > 0 && !wasInterrupted {
		return nil
	}
	const key = "delete.retention.ms"
	settings, err := query.DescribeConfigs(ctx, tc, transport.AnyNode(), kmsg.ConfigResourceTypeTopic, topic, key)
	if settings == nil {
		return err
	}
	c.retention = defaultRetention
	if millis, ok := settings.Int(key); ok {
		c.retention = max(shortestRetention, time.Duration(min(millis, math.MaxInt64/int64(time.Millisecond)))*time.Millisecond)
	}
	return nil
}
