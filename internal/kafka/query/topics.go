package query

import (
	"context"
	"errors"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Topic is what a broker knows about a topic.
type Topic struct {
	ID         [16]byte
	Err        error
	Partitions int
	// Replicas is the lowest number of replicas among the partitions, since a partition being reassigned has extra replicas.
	Replicas int
	// HasOfflinePartition is true if some partition has no leader.
	HasOfflinePartition bool
	// FewestInSync is the lowest number of in-sync replicas among the partitions that lack some, or 0.
	FewestInSync int
}

// MetadataCall returns a call that queries any broker for the named topics, or for all if names is nil.
// Unlike [transport.Client.Topic], it neither caches nor auto-creates topics.
func MetadataCall(names ...string) transport.Call {
	return transport.Call{New: func() kmsg.Request {
		if names == nil {
			return request.MetadataOfAll()
		}
		return request.Metadata(names...)
	}}
}

// LookUpTopics returns the named topics, or all if names is nil.
func LookUpTopics(ctx context.Context, tc *transport.Client, names []string) (map[string]Topic, error) {
	call := MetadataCall(names...)
	call.Code = func(resp kmsg.Response) (int16, string) { return resp.(*kmsg.MetadataResponse).ErrorCode, "" }
	return sendMetadata(ctx, tc, call)
}

// DescribeTopics is like [LookUpTopics], but ignores the response's top-level error code, such as
// REBOOTSTRAP_REQUIRED. The topics then appear to be missing, so prefer LookUpTopics.
func DescribeTopics(ctx context.Context, tc *transport.Client, names ...string) (map[string]Topic, error) {
	return sendMetadata(ctx, tc, MetadataCall(names...))
}

func sendMetadata(ctx context.Context, tc *transport.Client, call transport.Call) (map[string]Topic, error) {
	res := tc.Lookup().Do(ctx, call)
	if res.Err != nil {
		return nil, res.Err
	}
	return TopicsOf(res.Resp), nil
}

// TopicsOf reads the response to a [MetadataCall].
func TopicsOf(resp kmsg.Response) map[string]Topic {
	found := make(map[string]Topic)
	for _, t := range resp.(*kmsg.MetadataResponse).Topics {
		if t.Topic == nil {
			continue
		}
		topic := Topic{ID: t.TopicID, Err: kerr.ErrorForCode(t.ErrorCode), Partitions: len(t.Partitions)}
		for i, p := range t.Partitions {
			if i == 0 || len(p.Replicas) < topic.Replicas {
				topic.Replicas = len(p.Replicas)
			}
			topic.HasOfflinePartition = topic.HasOfflinePartition || p.Leader < 0
			inSync := len(p.ISR)
			lacksReplica := inSync < len(p.Replicas)
			if lacksReplica && (topic.FewestInSync == 0 || inSync < topic.FewestInSync) {
				topic.FewestInSync = inSync
			}
		}
		found[*t.Topic] = topic
	}
	return found
}

// TopicExists reports whether a topic exists, without auto-creating it. If the user may not know, it
// fails with TOPIC_AUTHORIZATION_FAILED.
func TopicExists(ctx context.Context, tc *transport.Client, name string) (bool, error) {
	found, err := DescribeTopics(ctx, tc, name)
	t := found[name]
	if errors.Is(t.Err, kerr.TopicAuthorizationFailed) {
		return false, t.Err
	}
	return t.Partitions > 0 || errors.Is(t.Err, kerr.LeaderNotAvailable), err
}

// TopicOperationsCall returns a Metadata call that includes the operations that the user is authorized
// to perform on each topic.
func TopicOperationsCall(names ...string) transport.Call {
	return transport.Call{New: func() kmsg.Request {
		req := request.Metadata(names...)
		req.IncludeTopicAuthorizedOperations = true
		return req
	}}
}

// Forbidden returns the topics on which a broker says that the user lacks an operation. It leaves
// out those for which the broker does not say, such as missing ones. Nothing is read or written.
func Forbidden(ctx context.Context, tc *transport.Client, op kmsg.ACLOperation, topics ...string) (forbidden []string, _ error) {
	if len(topics) == 0 {
		return nil, nil
	}
	res := tc.Lookup().Do(ctx, TopicOperationsCall(topics...))
	if res.Err != nil {
		return nil, res.Err
	}
	for _, t := range res.Resp.(*kmsg.MetadataResponse).Topics {
		allows := func(op kmsg.ACLOperation) bool { return t.AuthorizedOperations&(1<<op) != 0 }
		// A broker that describes the topic without listing DESCRIBE does not fill in the field.
		isListed := t.ErrorCode == 0 && allows(kmsg.ACLOperationDescribe)
		mayNotDescribe := t.ErrorCode == kerr.TopicAuthorizationFailed.Code
		lacksOperation := isListed && !allows(op)
		if t.Topic != nil && (mayNotDescribe || lacksOperation) {
			forbidden = append(forbidden, *t.Topic)
		}
	}
	slices.Sort(forbidden)
	return forbidden, nil
}
