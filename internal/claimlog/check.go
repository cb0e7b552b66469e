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

// transactionLog is the topic of the transaction coordinators. A claim log has to keep its
// records as safely: if a claim is lost and the transaction is not, its records are processed
// again.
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
		return fmt.Errorf("%w: topic %q has a replication factor of %d, and the transaction log of %d: give it as many replicas, or claims are lost that a transaction was committed with", ErrConfig, l.topic, ours.replicas, want)
	}
	configs, err := describeConfigs(ctx, l.tc, kmsg.ConfigResourceTypeTopic, l.topic)
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		l.tc.Logger().Log(kgo.LogLevelWarn, "the settings of the claim log cannot be checked without DESCRIBE_CONFIGS", "topic", l.topic, "err", err)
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
		return nil //nolint:nilerr // what can be checked is
	}
	if have, want := number(configs[minISR]), number(theirs[minISR]); have < want {
		return fmt.Errorf("%w: topic %q: set %s to %d, as the transaction log has it; it is %d", ErrConfig, l.topic, minISR, want, have)
	}
	return nil
}

const minISR = "min.insync.replicas"

// checkConfigs says which setting of the topic would delete claims. Settings that the broker
// does not tell have their defaults.
func checkConfigs(configs map[string]string) error {
	for _, want := range []struct{ name, value, why string }{
		{"cleanup.policy", "delete", "compaction deletes claims"},
		{"retention.ms", "-1", "claims may never expire: only what a checkpoint covers is deleted"},
		{"retention.bytes", "-1", "claims may never expire: only what a checkpoint covers is deleted"},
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
	n, _ := strconv.Atoi(s) // what is not known counts as 0
	return n
}

// describeConfigs returns the settings of a topic or of a broker.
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
		// A topic that does not exist will not come by itself.
		Give: func(r transport.Result) bool { return errors.Is(r.Err, kerr.UnknownTopicOrPartition) },
	})
	if res.Err != nil {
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

// topicShape has the partitions and replicas of a topic, or why the brokers do not tell them.
type topicShape struct {
	partitions, replicas int
	err                  error
}

// describeTopics asks for topics, and has none of them made.
func describeTopics(ctx context.Context, tc *transport.Client, topics ...string) (map[string]topicShape, error) {
	res := tc.Lookup().Do(ctx, transport.TopicMetadata(topics...))
	if res.Err != nil {
		return nil, res.Err
	}
	shapes := make(map[string]topicShape)
	for _, t := range res.Resp.(*kmsg.MetadataResponse).Topics {
		shape := topicShape{partitions: len(t.Partitions), err: kerr.ErrorForCode(t.ErrorCode)}
		for i, p := range t.Partitions {
			if i == 0 || len(p.Replicas) < shape.replicas { // one that is being moved has more
				shape.replicas = len(p.Replicas)
			}
		}
		if t.Topic != nil {
			shapes[*t.Topic] = shape
		}
	}
	return shapes, nil
}
