package txnsession

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// ErrTopicRecreated is returned by SendOffsets if a topic no longer has the ID that its
// records were fetched from. Committing their offsets would skip records of the new
// topic. The error is abortable, but the same offsets fail again: abort, drop the
// records, and call the consumer's PurgeTopicsFromConsuming and AddConsumeTopics.
var ErrTopicRecreated = errors.New("the topic was deleted and recreated after the records were fetched")

// topicIDs maps topic names to IDs. A zero ID is unknown.
type topicIDs map[string][16]byte

var noTopicID [16]byte

// WithTopicIDs returns a copy of g that ties offsets to the topic IDs they were fetched
// from (kgo.FetchTopic.TopicID): SendOffsets fails with [ErrTopicRecreated] if a topic
// has another ID by then. [PolledBy] does this for you. Offsets of a topic whose ID is
// missing or zero go to whichever topic has the name.
//
// Use it with the metadata from [Unfenced] or [GroupOf]. Before Kafka 3.1, fetches have no
// topic IDs, so PolledBy records none. From 2.8 on, you can look them up before you
// consume, and pass them here.
//
// The map is not copied, and must not be modified afterward. Unless the cluster has
// transaction version 2 and TxnOffsetCommit v6 (Kafka 4.4), the check costs one Metadata
// request per SendOffsets.
func (g GroupMetadata) WithTopicIDs(ids map[string][16]byte) GroupMetadata {
	g.topicIDs = (*topicIDs)(&ids)
	return g
}

// pinnedID returns the ID that topic's records were fetched from, or noTopicID.
func (g GroupMetadata) pinnedID(topic string) [16]byte {
	if g.topicIDs == nil {
		return noTopicID
	}
	return (*g.topicIDs)[topic]
}

// requestIDs returns the ID of every topic of the call, or nil if one is unknown: then the
// request names topics by name.
func (o *offsetsSender) requestIDs(ctx context.Context) topicIDs {
	ids := make(topicIDs, len(o.call.offsets))
	for topic := range o.call.offsets {
		if pinned := o.group.pinnedID(topic); pinned != noTopicID {
			ids[topic] = pinned
			continue
		}
		info, err := o.s.tc.Topic(ctx, topic)
		if err != nil || info == nil || info.Err != nil || info.ID == noTopicID {
			return nil
		}
		ids[topic] = info.ID
	}
	return ids
}

// checkTopicIDs returns an error if a topic of the call no longer has its pinned ID. It
// queries the group coordinator's broker, since the cache or another broker may be behind
// the metadata against which the offsets were validated.
func (o *offsetsSender) checkTopicIDs(ctx context.Context) error {
	var topics []kmsg.MetadataRequestTopic
	for topic, parts := range o.call.offsets {
		if len(parts) > 0 && o.group.pinnedID(topic) != noTopicID {
			topics = append(topics, kmsg.MetadataRequestTopic{Topic: kmsg.StringPtr(topic)})
		}
	}
	if len(topics) == 0 {
		return nil
	}
	res := o.s.lane.Do(ctx, transport.Call{
		Target: transport.GroupCoordinator(o.group.Group),
		New: func() kmsg.Request {
			req := request.Metadata()
			req.Topics = topics // a list of names would cost each transaction another allocation
			return req
		},
		Code: func(r kmsg.Response) (int16, string) { return topicIDsCode(r.(*kmsg.MetadataResponse), len(topics)) },
	})
	if res.Err != nil {
		return fmt.Errorf("unable to check the topic IDs: %w", res.Err)
	}
	var deleted error
	for _, rt := range res.Resp.(*kmsg.MetadataResponse).Topics {
		if rt.Topic == nil {
			continue
		}
		switch pinned := o.group.pinnedID(*rt.Topic); {
		case rt.ErrorCode == kerr.UnknownTopicOrPartition.Code:
			deleted = fmt.Errorf("topic %q was deleted: %w", *rt.Topic, kerr.UnknownTopicOrPartition)
		case rt.TopicID != pinned && rt.TopicID != noTopicID:
			return fmt.Errorf("topic %q: %w; abort, drop the records, and call the consumer's PurgeTopicsFromConsuming and AddConsumeTopics",
				*rt.Topic, ErrTopicRecreated)
		}
	}
	return deleted
}

// topicIDsCode returns the worst error of the topics for which resp neither has an ID nor
// reports that they do not exist.
func topicIDsCode(resp *kmsg.MetadataResponse, requested int) (int16, string) {
	worst := resp.ErrorCode
	for _, rt := range resp.Topics {
		if rt.TopicID == noTopicID && rt.ErrorCode != kerr.UnknownTopicOrPartition.Code {
			worst = transport.WorseCode(int16(kmsg.Metadata), worst, rt.ErrorCode)
		}
	}
	return transport.CheckComplete(worst, "", len(resp.Topics), requested)
}

// failedCheck returns res as the result of a call that a read-only check has failed with
// err. If ctx interrupted the check, the call may be repeated.
func failedCheck(ctx context.Context, res transport.Result, err error) transport.Result {
	res.Err = err
	res.Code = 0
	res.Class = transport.ClassAbortable
	if ctx.Err() != nil && errors.Is(err, context.Cause(ctx)) {
		res.Class = transport.ClassRetriable
	}
	return res
}
