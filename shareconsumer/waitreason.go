package shareconsumer

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/transport"
)

var (
	errNotSubscribed = errors.New("no topics are subscribed to")
	errNoResponse    = errors.New("no response from the group coordinator")
	errNotAssigned   = errors.New("the group has assigned no partitions to this member")
	errInDoubt       = errors.New("waiting for the claim log to show whether fetched records are already committed")
)

// waitReason returns why no records can be fetched, wrapping the broker's last error. It
// returns nil if there are simply no new records. c.mu is held.
func (c *Consumer) waitReason() error {
	switch {
	case len(c.topics) == 0:
		return errNotSubscribed
	case c.epoch == 0:
		err := c.heartbeatErr
		if err == nil {
			err = c.tc.GroupCoordinatorErr(c.group)
		}
		if err == nil {
			err = errNoResponse
		}
		return fmt.Errorf("the consumer has not joined the group yet: %w", err)
	case len(c.assignment) == 0:
		for _, topic := range c.topics {
			if t := c.tc.CachedTopic(topic); t != nil && errors.Is(t.Err, kerr.UnknownTopicOrPartition) {
				return fmt.Errorf("%w: topic %q: %w", errNotAssigned, topic, t.Err)
			}
		}
		return errNotAssigned
	}
	for key := range c.assignment {
		p := c.partitions[key]
		switch {
		case p == nil:
			return c.noLeader(key)
		case p.node.err != nil:
			return fmt.Errorf("broker %d, which leads partition %d of topic %q, cannot be used: %w", p.node.id, key.partition, p.topic, p.node.err)
		case p.err != nil:
			return errPartition(p.topic, key.partition, p.err)
		}
	}
	return nil
}

// noLeader returns the error of a partition whose leader is not known. c.mu is held.
func (c *Consumer) noLeader(key partitionKey) error {
	err := c.leaderUnknown[key]
	if err == nil {
		err = kerr.LeaderNotAvailable
	}
	for _, topic := range c.topics {
		if t := c.tc.CachedTopic(topic); t != nil && t.Err == nil && t.ID == key.topicID {
			return errPartition(topic, key.partition, err)
		}
	}
	return fmt.Errorf("the leader of an assigned partition is not known: %w", err)
}

// withWaitReason adds the reason for a wait to the error that interrupted it. c.mu is held.
func (c *Consumer) withWaitReason(err error) error {
	reason := c.waitReason()
	if reason == nil && c.hasInDoubt() {
		reason = errInDoubt
	}
	if reason != nil && !errors.Is(err, ErrClosed) {
		return fmt.Errorf("%w: %w", err, reason)
	}
	return err
}

// logWaitReason logs the reason for a prolonged wait. It is called after each heartbeat and
// each response from a leader; the lane logs requests that get no response. c.mu is held.
func (c *Consumer) logWaitReason() {
	if c.isClosing() {
		return
	}
	reason := c.waitReason()
	if reason == nil || errors.Is(reason, errNotSubscribed) {
		if c.longWait != nil {
			c.longWait.Over()
			c.longWait = nil
		}
		return
	}
	if c.longWait == nil {
		w := transport.NewWaitLog(c.log, "partitions to read from")
		c.longWait = &w
	}
	c.longWait.Failed(reason, "group", c.group)
}
