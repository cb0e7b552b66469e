package state

import (
	"context"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// tombstoneClock knows whether compaction may have removed a tombstone that a view has not read (rule 5 in loader.go).
// A tombstone that was written after the view last read to the end stays for at least the retention. So the next read
// must finish within that time.
//
// The clock therefore also tells the loader when to set its next [goal]: the topic's current high watermarks, up to
// which the loader then reads.
type tombstoneClock struct {
	// caughtUpAt is when the last successful read began, or the current load. Only later tombstones can be missing.
	caughtUpAt time.Time
	// retention is the topic's delete.retention.ms, but at least shortestRetention. It is 0 until it is known.
	retention time.Duration
}

const (
	// defaultRetention is Kafka's default, which the view assumes if the user may not read the topic's configs.
	defaultRetention = 24 * time.Hour
	// shortestRetention keeps a healthy view from loading again and again.
	shortestRetention = 3 * time.Second
	// longestInterval is the time between goals, unless the retention is short.
	longestInterval = 10 * time.Second
)

// interval returns the time between goals.
func (c *tombstoneClock) interval() time.Duration { return min(c.retention/3, longestInterval) }

// untilNextGoal returns how long the loader may idle. It is negative if a goal is overdue.
func (c *tombstoneClock) untilNextGoal() time.Duration { return c.interval() - c.age() }

// age returns the time since caughtUpAt.
func (c *tombstoneClock) age() time.Duration {
	return wait.Age(c.caughtUpAt)
}

func (c *tombstoneClock) mayHaveMissedTombstones() bool { return c.age() > c.retention }

// learnRetention reads the topic's delete.retention.ms at the start. It does so again after the view was interrupted,
// since the setting may have been changed meanwhile.
func (c *tombstoneClock) learnRetention(ctx context.Context, tc *transport.Client, topic string) error {
	wasInterrupted := c.age() > c.interval()+time.Second
	if c.retention > 0 && !wasInterrupted {
		return nil
	}
	const key = "delete.retention.ms"
	settings, err := query.DescribeConfigs(ctx, tc, transport.AnyNode(), kmsg.ConfigResourceTypeTopic, topic, key)
	hasResponse := settings != nil
	if !hasResponse || kerr.IsRetriable(err) { // only a lasting rejection, such as a missing ACL, justifies the default
		return err
	}
	c.retention = defaultRetention
	if millis, ok := settings.Int(key); ok {
		millis = min(millis, math.MaxInt64/int64(time.Millisecond)) // more would overflow a Duration
		c.retention = max(shortestRetention, time.Duration(millis)*time.Millisecond)
	}
	return nil
}
