package check

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/changelog"
	"github.com/ktxn/ktxn/internal/loop/offsetmeta"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
)

// ErrInputUnknown means that a changelog cannot be checked unless its input topic is named.
var ErrInputUnknown = errors.New("--changelog needs --topic")

// deriveInput sets Inputs to the only topic in which the group has offsets.
func (c *checker) deriveInput(ctx context.Context) error {
	switch topics, err := c.offsetTopics(ctx); {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		return fmt.Errorf("%w: %w", ErrInputUnknown, err)
	case len(topics) == 0:
		return fmt.Errorf("%w, because group %q has no offsets", ErrInputUnknown, c.Group)
	case len(topics) > 1 || topics[0] == c.Changelog:
		return fmt.Errorf("%w, because group %q has offsets in %q", ErrInputUnknown, c.Group, topics)
	default:
		c.Inputs = topics
		return nil
	}
}

// offsetTopics returns the topics in which the group has offsets.
func (c *checker) offsetTopics(ctx context.Context) (names []string, _ error) {
	if err := c.permitsGroup(ctx); errors.Is(err, errNoCoordinator) {
		return nil, err // looking for one could create __consumer_offsets
	}
	topics, err := c.fetchOffsets(ctx, false)
	for _, t := range topics {
		if slices.ContainsFunc(t.Partitions, func(p kmsg.OffsetFetchResponseTopicPartition) bool { return p.Offset >= 0 }) {
			names = append(names, t.Topic)
		}
	}
	slices.Sort(names)
	return names, err
}

func (c *checker) fetchOffsets(ctx context.Context, isStable bool, topics ...request.Topic) ([]kmsg.OffsetFetchResponseTopic, error) {
	resp, err := c.send(ctx, transport.Call{
		Target:     transport.GroupCoordinator(c.Group),
		MaxVersion: 7, // later versions have a list of groups
		New: func() kmsg.Request {
			req := request.OffsetFetch(c.Group, topics...)
			req.RequireStable = isStable
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			if code := r.(*kmsg.OffsetFetchResponse).ErrorCode; code != kerr.GroupIDNotFound.Code {
				return code, ""
			}
			return 0, ""
		},
	})
	if err != nil {
		return nil, fmt.Errorf("fetching the offsets of group %q: %w", c.Group, err)
	}
	return resp.(*kmsg.OffsetFetchResponse).Topics, nil
}

// offsetsIn returns a function that fetches the group's offset in one partition of a topic.
func (c *checker) offsetsIn(topic string, id [16]byte) changelog.OffsetFunc {
	return func(ctx context.Context, index int32, isStable bool) (scheduler.Offset, error) {
		topics, err := c.fetchOffsets(ctx, isStable, request.Topic{Name: topic, Partitions: []int32{index}})
		if len(topics) == 0 || len(topics[0].Partitions) == 0 {
			return scheduler.Offset{Position: scheduler.Position{Offset: -1}}, err
		}
		return offsetOf(topics[0].Partitions[0], id)
	}
}

// offsetOf decodes a committed offset and its metadata.
// It follows the loop's rule: metadata counts only for the topic and the offset that it names.
func offsetOf(p kmsg.OffsetFetchResponseTopicPartition, topicID [16]byte) (scheduler.Offset, error) {
	o := scheduler.Offset{Position: scheduler.Position{Offset: p.Offset}}
	if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
		return o, err
	}
	m, err := offsetmeta.Decode(transport.Text(p.Metadata))
	isOtherTopic := m.TopicID != topicID && m.TopicID != [16]byte{} && topicID != [16]byte{}
	if err == nil && m.Offset == p.Offset && !isOtherTopic {
		o.Finished = m.Finished
		o.Checkpoint = m.Sections[changelog.Section]
	}
	return o, err
}
