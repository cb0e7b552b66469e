package transport

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/wire"
)

// aclError is an authorization error along with the ACL that it calls for. A broker's error code
// has neither the operation nor the name of the resource.
type aclError struct {
	acl string
	err error
}

func (e *aclError) Error() string { return "missing " + e.acl + ": " + e.err.Error() }
func (e *aclError) Unwrap() error { return e.err }

// DeniedTopic names the missing ACL if err is TOPIC_AUTHORIZATION_FAILED, and returns other errors
// unchanged. With several topics, the ACL is missing on at least one.
//
// If err itself names an ACL, the new one replaces it: a caller knows what it needs beyond the
// request that failed first, such as READ after a lookup that needs only DESCRIBE. An error that
// wraps a named ACL is not changed.
func DeniedTopic(err error, op kmsg.ACLOperation, topics ...string) error {
	return denied(err, kerr.TopicAuthorizationFailed, op, "topic", topics...)
}

// DeniedProduce names the missing ACL in the error of a kgo producer. A user who may write no topic
// at all gets no producer ID, for which the broker blames the cluster.
func DeniedProduce(err error, topic string) error {
	const write = kmsg.ACLOperationWrite
	return denied(DeniedTopic(err, write, topic), kerr.ClusterAuthorizationFailed, write, "topic", topic)
}

// DeniedGroup is like [DeniedTopic] for GROUP_AUTHORIZATION_FAILED.
func DeniedGroup(err error, op kmsg.ACLOperation, group string) error {
	return denied(err, kerr.GroupAuthorizationFailed, op, "group", group)
}

// DeniedID is like [DeniedTopic] for TRANSACTIONAL_ID_AUTHORIZATION_FAILED. id is empty if a
// session's error will name it.
func DeniedID(err error, op kmsg.ACLOperation, id string) error {
	return denied(err, kerr.TransactionalIDAuthorizationFailed, op, "transactional ID", id)
}

// denied names the missing ACL if err has the given code. kind is the type of resource, such as "topic".
func denied(err error, code *kerr.Error, op kmsg.ACLOperation, kind string, names ...string) error {
	if !errors.Is(err, code) {
		return err
	}
	if named, ok := errors.AsType[*aclError](err); ok {
		if err != error(named) { //nolint:errorlint // identity comparison
			return err
		}
		err = named.err
	}
	names = slices.Compact(slices.Sorted(slices.Values(names)))
	resource := "the " + kind
	switch {
	case len(names) > 1:
		resource = fmt.Sprintf("at least one of the %ss %q", kind, names)
	case len(names) == 1 && names[0] != "":
		resource = kind + " " + strconv.Quote(names[0])
	}
	return &aclError{op.String() + " ACL on " + resource, err}
}

// nameACL adds the ACL that a call's request needs to an authorization error. That also holds if
// the coordinator lookup was rejected: granting the DESCRIBE that it needs would not be enough.
func (r *run) nameACL(err error) error {
	if code, ok := errors.AsType[*kerr.Error](err); !ok || !strings.HasSuffix(code.Message, "_AUTHORIZATION_FAILED") {
		return err
	}
	const (
		read     = kmsg.ACLOperationRead
		write    = kmsg.ACLOperationWrite
		describe = kmsg.ACLOperationDescribe
	)
	target := r.call.Target.id
	var topics []string
	switch req := r.call.New().(type) {
	case *kmsg.InitProducerIDRequest, *wire.InitProducerIDRequest:
		return err // the session knows whether it needs TWO_PHASE_COMMIT too
	case *kmsg.DescribeTransactionsRequest:
		return DeniedID(err, describe, target)
	case *kmsg.AddOffsetsToTxnRequest:
		return DeniedGroup(DeniedID(err, write, target), read, req.Group)
	case *kmsg.TxnOffsetCommitRequest:
		err = DeniedID(err, write, req.TransactionalID)
		err = DeniedGroup(err, read, req.Group)
		return DeniedTopic(err, read, rejectedOffsets(req, r.res.Resp)...)
	case *wire.AddShareAcksToTxnRequest:
		return DeniedGroup(DeniedID(err, write, target), read, req.GroupID)
	case *wire.TxnShareAcknowledgeRequest:
		for _, t := range req.Topics {
			topics = append(topics, r.l.c.topics.namesOf(t.TopicID)...)
		}
		err = DeniedID(err, write, req.TransactionalID)
		err = DeniedGroup(err, read, req.GroupID)
		return DeniedTopic(err, read, topics...)
	case *kmsg.ShareGroupHeartbeatRequest, *kmsg.OffsetCommitRequest:
		return DeniedGroup(err, read, target)
	case *kmsg.DescribeGroupsRequest, *kmsg.OffsetFetchRequest, *kmsg.ShareGroupDescribeRequest, *kmsg.DescribeShareGroupOffsetsRequest:
		return DeniedGroup(err, describe, target)
	case *kmsg.FetchRequest:
		for _, t := range req.Topics {
			topics = append(topics, t.Topic)
		}
		return DeniedTopic(err, read, topics...)
	case *kmsg.DescribeProducersRequest:
		for _, t := range req.Topics {
			topics = append(topics, t.Topic)
		}
		return DeniedTopic(err, read, topics...)
	}
	return DeniedID(err, write, target)
}

// rejectedOffsets returns the topics whose offsets the user may not commit.
func rejectedOffsets(req *kmsg.TxnOffsetCommitRequest, r kmsg.Response) (topics []string) {
	resp, ok := r.(*kmsg.TxnOffsetCommitResponse)
	if !ok {
		return nil
	}
	names := make(map[[16]byte]string) // from v6 on, a response has only IDs
	for _, t := range req.Topics {
		names[t.TopicID] = t.Topic
	}
	for _, t := range resp.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode == kerr.TopicAuthorizationFailed.Code {
				topics = append(topics, cmp.Or(t.Topic, names[t.TopicID]))
			}
		}
	}
	return topics
}

// namesOf returns the name of the cached topic with an ID, if there is one.
func (tc *topicCache) namesOf(id [16]byte) []string {
	for _, e := range tc.entries.Range {
		if t := e.(*topicEntry).topic.Load(); t != nil && t.ID == id {
			return []string{t.Name}
		}
	}
	return nil
}
