package query

import (
	"context"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

// Topic is what a broker knows about a topic.
type Topic struct {
	ID  [16]byte
	Err error
	// HasOfflinePartition is true if some partition has no leader.
	HasOfflinePartition bool
	// FewestInSync is the lowest number of in-sync replicas among the partitions that lack some, or 0.
	FewestInSync int
}

// LookUpTopics returns the named topics, or all if names is nil.
func LookUpTopics(ctx context.Context, tc *transport.Client, names []string) (map[string]Topic, error) {
	call := transport.TopicMetadata(names...)
	if names != nil && len(names) == 0 {
		call.New = func() kmsg.Request { return &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{}} }
	}
	call.Code = func(resp kmsg.Response) (int16, string) { return resp.(*kmsg.MetadataResponse).ErrorCode, "" }
	res := tc.Lookup().Do(ctx, call)
	if res.Err != nil {
		return nil, res.Err
	}
	found := make(map[string]Topic)
	for _, t := range res.Resp.(*kmsg.MetadataResponse).Topics {
		if t.Topic != nil {
			topic := Topic{ID: t.TopicID, Err: kerr.ErrorForCode(t.ErrorCode)}
			for _, p := range t.Partitions {
				topic.HasOfflinePartition = topic.HasOfflinePartition || p.Leader < 0
				if n := len(p.ISR); n < len(p.Replicas) && (topic.FewestInSync == 0 || n < topic.FewestInSync) {
					topic.FewestInSync = n
				}
			}
			found[*t.Topic] = topic
		}
	}
	return found, nil
}

// Forbidden returns the topics on which a broker says that the user lacks an operation. It leaves
// out those for which the broker does not say, such as missing ones. Nothing is read or written.
func Forbidden(ctx context.Context, tc *transport.Client, op kmsg.ACLOperation, topics ...string) (forbidden []string, _ error) {
	if len(topics) == 0 {
		return nil, nil
	}
	call := transport.TopicMetadata(topics...)
	plain := call.New
	call.New = func() kmsg.Request {
		req := plain().(*kmsg.MetadataRequest)
		req.IncludeTopicAuthorizedOperations = true
		return req
	}
	res := tc.Lookup().Do(ctx, call)
	if res.Err != nil {
		return nil, res.Err
	}
	for _, t := range res.Resp.(*kmsg.MetadataResponse).Topics {
		allows := func(op kmsg.ACLOperation) bool { return t.AuthorizedOperations&(1<<op) != 0 }
		// A broker that describes the topic without listing DESCRIBE does not fill in the field.
		isListed := t.ErrorCode == 0 && allows(kmsg.ACLOperationDescribe)
		if t.Topic != nil && (t.ErrorCode == kerr.TopicAuthorizationFailed.Code || isListed && !allows(op)) {
			forbidden = append(forbidden, *t.Topic)
		}
	}
	slices.Sort(forbidden)
	return forbidden, nil
}
