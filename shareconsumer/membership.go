package shareconsumer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/sources"
	"github.com/ktxn/ktxn/internal/transport"
)

// firstInterval is the time between heartbeats until the coordinator sets another one
// (group.share.heartbeat.interval.ms), and while the member has no partitions.
const firstInterval = time.Second

// heartbeats joins the group and maintains membership until Close begins. The lane retries
// transient errors; heartbeats handles the rest.
func (c *Consumer) heartbeats() {
	defer close(c.heartbeatsEnded)
	interval := firstInterval
	timer := time.NewTimer(0)
	defer timer.Stop()
	for rejoins := 0; ; {
		c.mu.Lock()
		c.logWaitReason()
		c.mu.Unlock()
		select {
		case <-timer.C:
		case <-c.heartbeatNow:
		case <-c.closing.Done():
			return
		}
		c.mu.Lock()
		topics, version, epoch := slices.Clone(c.topics), c.topicsVersion, c.epoch
		sendTopics := epoch == 0 || c.topicsKnown != version
		c.mu.Unlock()
		if len(topics) == 0 && epoch == 0 {
			continue // until Subscribe
		}
		slices.Sort(topics)
		resp, res := c.heartbeat(c.closing, epoch, topics, sendTopics)
		c.mu.Lock()
		c.heartbeatSent = c.heartbeatSent || res.Sent
		c.mu.Unlock()
		if c.closing.Err() != nil {
			return
		}
		switch {
		case res.Err == nil:
			rejoins = 0
			hasPartitions := c.heartbeatAccepted(resp, version)
			if sendTopics {
				c.work.Go(func() { c.warnOfMissingTopics(topics) })
			}
			if resp.HeartbeatIntervalMillis > 0 {
				interval = time.Duration(resp.HeartbeatIntervalMillis) * time.Millisecond
			}
			if hasPartitions {
				timer.Reset(interval)
			} else { // a new member gets them with a later heartbeat
				timer.Reset(min(interval, firstInterval))
			}
		case epoch == 0 && errors.Is(res.Err, kerr.GroupIDNotFound):
			// Joining creates the share group, unless a group of another type has the name.
			c.heartbeatRejected(fmt.Errorf("the name is in use by a group of another type, such as a consumer group that still has members or offsets: %w", res.Err))
			timer.Reset(interval)
		case res.Class == transport.ClassLost:
			c.log.Log(kgo.LogLevelWarn, "the group no longer knows the member; rejoining", "group", c.group, "member_id", c.memberID, "err", res.Err)
			if epoch == 0 && errors.Is(res.Err, kerr.FencedMemberEpoch) {
				// The response to a join was lost. Kafka 4.1 does not let a member rejoin until it has
				// left or its session has timed out.
				_, _ = c.heartbeat(c.closing, -1, nil, false)
			}
			c.forgetMembership()
			rejoins++
			timer.Reset(min(interval, backoff(rejoins)))
		default:
			c.heartbeatRejected(sources.NameReadACL(c.closing, c.tc, res.Err, c.group, topics))
			timer.Reset(interval)
		}
	}
}

// heartbeat sends a heartbeat. Every retry includes the topics: the lost response may have
// carried a new assignment, which the coordinator resends only if the request lists the
// topics.
func (c *Consumer) heartbeat(ctx context.Context, epoch int32, topics []string, sendTopics bool) (*kmsg.ShareGroupHeartbeatResponse, transport.Result) {
	res := c.coordinatorLane.Do(ctx, transport.Call{
		Target:     transport.GroupCoordinator(c.group),
		MinVersion: 1,
		StopIf: func(res transport.Result) bool {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.heartbeatErr = res.Err
			return false // retry
		},
		New: func() kmsg.Request {
			req := kmsg.NewPtrShareGroupHeartbeatRequest()
			req.GroupID, req.MemberID, req.MemberEpoch = c.group, c.memberID, epoch
			if sendTopics {
				req.SubscribedTopicNames = topics
			}
			sendTopics = true
			if epoch == 0 && c.cfg.rack != "" {
				req.RackID = &c.cfg.rack
			}
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			resp := r.(*kmsg.ShareGroupHeartbeatResponse)
			if resp.ErrorMessage != nil {
				return resp.ErrorCode, *resp.ErrorMessage
			}
			return resp.ErrorCode, ""
		},
	})
	resp, _ := res.Resp.(*kmsg.ShareGroupHeartbeatResponse)
	return resp, res
}

// heartbeatAccepted stores the epoch and any new assignment. version is the topicsVersion
// that the coordinator now has.
func (c *Consumer) heartbeatAccepted(resp *kmsg.ShareGroupHeartbeatResponse, version int) (hasPartitions bool) {
	c.mu.Lock()
	defer c.unlockAndNotify()
	c.epoch, c.topicsKnown, c.heartbeatErr = resp.MemberEpoch, version, nil
	c.heartbeatsDone++
	c.wakeWaiters()
	if resp.Assignment != nil {
		assignment := make(map[partitionKey]bool)
		for _, tp := range resp.Assignment.TopicPartitions {
			for _, part := range tp.Partitions {
				if part >= 0 { // a negative one would be an invalid index
					assignment[partitionKey{tp.TopicID, part}] = true
				}
			}
		}
		c.assign(assignment)
	}
	return len(c.assignment) > 0
}

// heartbeatRejected saves a heartbeat error for the next Poll to return.
func (c *Consumer) heartbeatRejected(err error) {
	c.mu.Lock()
	defer c.unlockAndNotify()
	c.heartbeatsDone++
	c.topicsKnown = -1
	c.heartbeatErr, c.pollErr = err, err
	c.wakeWaiters()
}

// forgetMembership makes the next heartbeat rejoin the group. The member keeps its records,
// since locks are managed by the partition leaders.
func (c *Consumer) forgetMembership() {
	c.mu.Lock()
	defer c.unlockAndNotify()
	c.epoch = 0
	c.heartbeatsDone++
	c.wakeWaiters()
	c.assign(nil)
}

// warnOfMissingTopics logs subscribed topics that do not exist. Their names may be
// misspelled, and the coordinator does not report them.
func (c *Consumer) warnOfMissingTopics(topics []string) {
	select {
	case <-c.tc.RefreshTopics(topics...):
	case <-c.closing.Done():
		return
	}
	for _, topic := range topics {
		if t := c.tc.CachedTopic(topic); t != nil && errors.Is(t.Err, kerr.UnknownTopicOrPartition) {
			c.log.Log(kgo.LogLevelWarn, "subscribed topic does not exist; waiting for it", "group", c.group, "topic", topic)
		}
	}
}

// newerEpoch waits for a new member epoch after a broker rejected the current one as stale.
// The coordinator bumps the epoch in a heartbeat whose response may still be in flight. If
// two heartbeats bring no new epoch, or ctx is done, newerEpoch returns stale. (One heartbeat
// is not enough: it may have been sent before the bump.)
func (c *Consumer) newerEpoch(ctx context.Context, stale int32) int32 {
	c.mu.Lock()
	defer c.unlockAndNotify()
	for last := c.heartbeatsDone + 2; c.epoch == stale && c.heartbeatsDone < last && !c.isClosing(); {
		c.sendHeartbeat()
		if c.wait(ctx) != nil {
			break
		}
	}
	return c.epoch
}

// sendHeartbeat triggers an immediate heartbeat.
func (c *Consumer) sendHeartbeat() {
	select {
	case c.heartbeatNow <- struct{}{}:
	default:
	}
}

// leave leaves the group if the member may have joined it.
func (c *Consumer) leave(ctx context.Context) error {
	c.mu.Lock()
	heartbeating := c.heartbeating
	c.mu.Unlock()
	if !heartbeating {
		return nil
	}
	select {
	case <-c.heartbeatsEnded: // only then is it known whether a join was sent
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	c.mu.Lock()
	sent := c.heartbeatSent
	c.mu.Unlock()
	if !sent {
		return nil
	}
	_, res := c.heartbeat(ctx, -1, nil, false)
	if errors.Is(res.Err, kerr.UnknownMemberID) || errors.Is(res.Err, kerr.GroupIDNotFound) {
		return nil
	}
	return res.Err
}

// Subscribe replaces the subscribed topics. Other topics are no longer fetched,
// and their records that no Poll has returned are released, as by
// [Consumer.PauseFetchTopics]. It does not block. The group assigns partitions
// with its next heartbeats.
func (c *Consumer) Subscribe(topics ...string) {
	c.mu.Lock()
	defer c.unlockAndNotify()
	c.topics = append([]string{}, topics...) // in a heartbeat, nil would mean that nothing has changed
	c.subscribed = set(topics)
	c.topicsVersion++
	c.releaseUnwanted()
	c.sendHeartbeat()
	c.sendPending()
}

func set(topics []string) map[string]bool {
	m := make(map[string]bool, len(topics))
	for _, t := range topics {
		m[t] = true
	}
	return m
}
