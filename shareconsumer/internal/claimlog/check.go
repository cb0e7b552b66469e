package claimlog

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

// transactionLog is the transaction coordinators' state topic. A claim log must be as durable: if
// a claim is lost and its transaction is not, the claimed records are processed again.
const transactionLog = "__transaction_state"

// check returns an ErrConfig if the topic may lose claims.
func (l *Log) check(ctx context.Context) error {
	shapes, err := describeTopics(ctx, l.tc, l.topic, transactionLog)
	ours := shapes[l.topic]
	switch want := shapes[transactionLog].replicas; {
	case err != nil, ours.err != nil:
		return l.explain("checking", cmp.Or(err, ours.err))
	case ours.partitions != 1:
		return fmt.Errorf("%w: topic %q has %d partitions, but all claims must be in one: call CreateClaimLog with another name", ErrConfig, l.topic, ours.partitions)
	case ours.replicas < want:
		return fmt.Errorf("%w: topic %q has a replication factor of %d, but the transaction log has %d: add replicas to match, or committed claims can be lost", ErrConfig, l.topic, ours.replicas, want)
	}
	configs, err := describeConfigs(ctx, l.tc, kmsg.ConfigResourceTypeTopic, l.topic)
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		l.tc.Logger().Log(kgo.LogLevelWarn, "cannot verify the claim log's configuration: missing DESCRIBE_CONFIGS ACL on the topic", "topic", l.topic, "err", err)
		return nil
	}
	if err != nil {
		return l.explain("checking", err)
	}
	if err := checkConfigs(configs); err != nil {
		return fmt.Errorf("%w: topic %q: %w", ErrConfig, l.topic, err)
	}
	theirs, err := describeConfigs(ctx, l.tc, kmsg.ConfigResourceTypeTopic, transactionLog)
	if err != nil { // it is internal, and hidden from many users
		return nil //nolint:nilerr // this last check is best effort
	}
	if have, want := number(configs[minISR]), number(theirs[minISR]); have < want {
		return fmt.Errorf("%w: topic %q: set %s to %d to match the transaction log; it is %d", ErrConfig, l.topic, minISR, want, have)
	}
	return nil
}

const minISR = "min.insync.replicas"

// checkConfigs returns an error for the first topic config that could lose claims. Configs that
// the broker does not report have their defaults.
func checkConfigs(configs map[string]string) error {
	for _, want := range []struct{ name, value, why string }{
		{"cleanup.policy", "delete", "compaction deletes claims"},
		{"retention.ms", "-1", "claims must not expire: only those covered by a checkpoint may be deleted"},
		{"retention.bytes", "-1", "claims must not expire: only those covered by a checkpoint may be deleted"},
		{"unclean.leader.election.enable", "false", "an unclean election loses claims"},
	} {
		if have, ok := configs[want.name]; ok && !strings.EqualFold(have, want.value) {
			return fmt.Errorf("set %s to %s; it is %s, and %s", want.name, want.value, have, want.why)
		}
	}
	return nil
}

func text(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}

func number(s string) int {
	n, _ := strconv.Atoi(s) // a missing value counts as 0
	return n
}

var errUnreachable = errors.New("the broker does not respond")

// describeConfigs returns the configs of a topic or a broker.
func describeConfigs(ctx context.Context, tc *transport.Client, kind kmsg.ConfigResourceType, name string) (map[string]string, error) {
	target := transport.AnyNode()
	if kind == kmsg.ConfigResourceTypeBroker { // only the broker itself knows all of them
		target = transport.Node(int32(number(name)))
	}
	res := tc.Lookup().Do(ctx, transport.Call{
		Target: target,
		New: func() kmsg.Request {
			req := kmsg.NewPtrDescribeConfigsRequest()
			r := kmsg.NewDescribeConfigsRequestResource()
			r.ResourceType, r.ResourceName = kind, name
			req.Resources = append(req.Resources, r)
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			for _, r := range r.(*kmsg.DescribeConfigsResponse).Resources {
				return r.ErrorCode, text(r.ErrorMessage)
			}
			return kerr.UnknownServerError.Code, ""
		},
		// Retrying will not make a missing topic appear.
		StopIf: func(r transport.Result) bool { return errors.Is(r.Err, kerr.UnknownTopicOrPartition) },
	})
	switch {
	case res.Class == transport.ClassRefresh:
		return nil, fmt.Errorf("%w: %w", errUnreachable, res.Err)
	case res.Err != nil:
		return nil, res.Err
	}
	configs := make(map[string]string)
	for _, r := range res.Resp.(*kmsg.DescribeConfigsResponse).Resources {
		for _, c := range r.Configs {
			if c.Value != nil {
				configs[c.Name] = *c.Value
			}
		}
	}
	return configs, nil
}

// topicShape holds a topic's partition and replica counts, or its metadata error.
type topicShape struct {
	partitions, replicas int
	err                  error
}

// describeTopics requests metadata for topics without auto-creating them.
func describeTopics(ctx context.Context, tc *transport.Client, topics ...string) (map[string]topicShape, error) {
	res := tc.Lookup().Do(ctx, transport.TopicMetadata(topics...))
	if res.Err != nil {
		return nil, res.Err
	}
	return shapesOf(res.Resp), nil
}

func shapesOf(metadata kmsg.Response) map[string]topicShape {
	shapes := make(map[string]topicShape)
	for _, t := range metadata.(*kmsg.MetadataResponse).Topics {
		shape := topicShape{partitions: len(t.Partitions), err: kerr.ErrorForCode(t.ErrorCode)}
		for i, p := range t.Partitions {
			if i == 0 || len(p.Replicas) < shape.replicas { // a partition being reassigned has extra replicas
				shape.replicas = len(p.Replicas)
			}
		}
		if t.Topic != nil {
			shapes[*t.Topic] = shape
		}
	}
	return shapes
}
