package claimlog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

// createTimeout is how long the brokers may take to create the topic.
const createTimeout = 15 * time.Second

// Create creates the topic of a claim log, or checks it if it already exists. configs are added
// to the topic's configuration.
func Create(ctx context.Context, tc *transport.Client, topic string, configs map[string]string) error {
	l := New(tc, topic, "")
	defer func() { _ = l.Close(ctx, false) }()
	replicas, isr, err := transactionLogSafety(ctx, tc)
	if err != nil {
		return fmt.Errorf("describing the replication settings of the transaction log: %w", err)
	}
	all := map[string]string{
		"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1",
		"unclean.leader.election.enable": "false",
		"segment.bytes":                  strconv.Itoa(16 << 20), // a broker deletes whole segments
	}
	if isr > 0 {
		all[minISR] = strconv.Itoa(isr)
	}
	maps.Copy(all, configs)
	if err := checkConfigs(all); err != nil {
		return fmt.Errorf("%w: topic %q: %w", ErrConfig, topic, err)
	}
	call := transport.Call{
		StopIf: func(r transport.Result) bool { return r.Code == kerr.NotController.Code },
		New: func() kmsg.Request {
			req := kmsg.NewPtrCreateTopicsRequest()
			req.TimeoutMillis = int32(createTimeout / time.Millisecond)
			t := kmsg.NewCreateTopicsRequestTopic()
			t.Topic, t.NumPartitions, t.ReplicationFactor = topic, 1, int16(replicas)
			for _, name := range slices.Sorted(maps.Keys(all)) {
				c := kmsg.NewCreateTopicsRequestTopicConfig()
				c.Name, c.Value = name, kmsg.StringPtr(all[name])
				t.Configs = append(t.Configs, c)
			}
			req.Topics = append(req.Topics, t)
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			for _, t := range r.(*kmsg.CreateTopicsResponse).Topics {
				return t.ErrorCode, text(t.ErrorMessage)
			}
			return kerr.UnknownServerError.Code, ""
		},
	}
	res := tc.Lookup().Do(ctx, call)
	if res.Code == kerr.NotController.Code {
		call.Target, call.StopIf = controller(ctx, tc), nil
		res = tc.Lookup().Do(ctx, call)
	}
	existed := errors.Is(res.Err, kerr.TopicAlreadyExists)
	if errors.Is(res.Err, kerr.TopicAuthorizationFailed) { // also returned for an existing topic
		existed, _ = Exists(ctx, tc, topic)
	}
	if res.Err != nil && !existed {
		return fmt.Errorf("creating topic %q: %w", topic, res.Err)
	}
	if _, err := l.find(ctx); err != nil || existed {
		return err
	}
	// The first record identifies the topic as a claim log: see BumpGeneration.
	return l.write(ctx, Record{Checkpoint: make(map[string]Done)}.Encode())
}

// controller returns the node that metadata reports as the controller. Any Kafka broker would
// forward requests to the controller, but kfake's brokers do not.
func controller(ctx context.Context, tc *transport.Client) transport.Target {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{} // none
	if resp, err := req.RequestWith(ctx, tc.LookupClient()); err == nil && resp.ControllerID >= 0 {
		return transport.Node(resp.ControllerID)
	}
	return transport.AnyNode()
}

// Exists reports whether a topic exists and is visible to the user. Unlike other metadata
// lookups, it never auto-creates the topic.
func Exists(ctx context.Context, tc *transport.Client, topic string) (bool, error) {
	shapes, err := describeTopics(ctx, tc, topic)
	return shapes[topic].partitions > 0, err
}

// transactionLogSafety returns the replication factor and minimum ISR of the transaction log. The
// log may not exist yet, since brokers create it on first use. For a user without permission to
// see these values it returns -1 and 0, which select the cluster's defaults.
func transactionLogSafety(ctx context.Context, tc *transport.Client) (replicas, isr int, err error) {
	nodes, err := tc.Brokers(ctx)
	if err != nil {
		return 0, 0, err
	}
	if len(nodes) == 0 {
		return -1, 0, nil
	}
	shapes, err := describeTopics(ctx, tc, transactionLog)
	if err != nil {
		return 0, 0, err
	}
	configs, err := describeConfigs(ctx, tc, kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(nodes[0])))
	if err != nil && !errors.Is(err, kerr.ClusterAuthorizationFailed) {
		return 0, 0, err
	}
	replicas = shapes[transactionLog].replicas
	if replicas == 0 {
		replicas = number(configs["transaction.state.log.replication.factor"])
	}
	if replicas == 0 {
		replicas = -1
	}
	return replicas, number(configs["transaction.state.log.min.isr"]), nil
}

// BumpGeneration lets a group reprocess records that are done. It returns the new generation.
func BumpGeneration(ctx context.Context, tc *transport.Client, topic, group string) (int64, error) {
	l := New(tc, topic, group)
	defer func() { _ = l.Close(ctx, false) }()
	if err := l.Open(ctx); err != nil {
		return 0, err
	}
	l.mu.Lock()
	isEmpty := l.view.Next() == 0
	next := l.view.Generation(group) + 1
	_, isVerified := l.view.done[verifiedName(group)]
	l.mu.Unlock()
	if isEmpty {
		return 0, fmt.Errorf("%w: topic %q has no records; CreateClaimLog writes the first one", ErrConfig, topic)
	}
	record := Record{Checkpoint: map[string]Done{group: {Generation: next}}}
	if isVerified {
		record.Checkpoint[verifiedName(group)] = Done{Generation: next}
	}
	if err := l.write(ctx, record.Encode()); err != nil {
		return 0, err
	}
	return next, nil
}
