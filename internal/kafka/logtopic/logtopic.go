// Package logtopic creates and checks the topics in which ktxn stores its own state: claim logs and an
// outbox's receipts. A table's changelog is created here too.
//
// A log is a topic with one partition, whose records are written in transactions to tell later how they
// ended. It must be as durable as the transaction coordinators' state: if a record is lost and its
// transaction is not, the work is done again.
package logtopic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

const (
	transactionLog = "__transaction_state"
	minISR         = "min.insync.replicas"
)

// DefectError is why a topic cannot be used as a log.
type DefectError struct {
	// Partitions is their number if that is the defect, or else 0.
	Partitions int
	err        error
}

func (d *DefectError) Error() string { return d.err.Error() }

// ErrConfigsHidden is returned by Check if it has found no defect, but may not read the topic's configs.
var ErrConfigsHidden = errors.New("cannot verify the topic's configs")

// Check returns a *DefectError if a topic may lose records, or if checkConfigs fails.
func Check(ctx context.Context, tc *transport.Client, topic string, checkConfigs func(map[string]string) error) error {
	found, err := query.DescribeTopics(ctx, tc, topic, transactionLog)
	ours := found[topic]
	switch want := found[transactionLog].Replicas; {
	case err != nil, ours.Err != nil:
		return cmp.Or(err, ours.Err)
	case ours.Partitions != 1:
		return &DefectError{ours.Partitions, fmt.Errorf("topic %q has %d partitions instead of 1", topic, ours.Partitions)}
	case ours.Replicas < want:
		return &DefectError{err: fmt.Errorf("topic %q has a replication factor of %d, but the transaction log has %d: add replicas to match, or committed records can be lost", topic, ours.Replicas, want)}
	}
	configs, err := query.ConfigValues(ctx, tc, transport.AnyNode(), kmsg.ConfigResourceTypeTopic, topic)
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		return fmt.Errorf("%w: %w", ErrConfigsHidden, err)
	}
	if err != nil {
		return err
	}
	if err := checkConfigs(configs); err != nil {
		return &DefectError{err: fmt.Errorf("topic %q: %w", topic, err)}
	}
	theirs, err := query.ConfigValues(ctx, tc, transport.AnyNode(), kmsg.ConfigResourceTypeTopic, transactionLog)
	if err != nil { // it is internal, and hidden from many users
		return nil //nolint:nilerr // this last check is best effort
	}
	if have, want := number(configs[minISR]), number(theirs[minISR]); have < want {
		return &DefectError{err: fmt.Errorf("topic %q: set %s to %d to match the transaction log; it is %d", topic, minISR, want, have)}
	}
	return nil
}

// Plan returns the replication factor and the configs that make a new log durable enough.
func Plan(ctx context.Context, tc *transport.Client) (replicas int, configs map[string]string, _ error) {
	replicas, isr, err := transactionLogSafety(ctx, tc)
	if err != nil {
		return 0, nil, fmt.Errorf("describing the replication settings of the transaction log: %w", err)
	}
	configs = map[string]string{"unclean.leader.election.enable": "false"}
	if isr > 0 {
		configs[minISR] = strconv.Itoa(isr)
	}
	return replicas, configs, nil
}

// createTimeout is how long the brokers may take to create the topic.
const createTimeout = 15 * time.Second

// Backoff paces the attempts to create a log, and to find it once it has been created.
var Backoff = wait.Linear(50*time.Millisecond, time.Second)

// Create creates a topic, and succeeds if it exists afterward. It reports whether this call may have created
// it, which includes an attempt that has timed out.
//
// With ZooKeeper, a deleted topic is missing from metadata but still exists until all of its replicas are
// gone. A caller that waits for the topic must therefore repeat Create, not only the lookup.
func Create(ctx context.Context, tc *transport.Client, topic string, partitions, replicas int, configs map[string]string) (created bool, _ error) {
	call := transport.Call{
		StopIf: func(r transport.Result) bool { return r.Code == kerr.NotController.Code },
		New: func() kmsg.Request {
			req := kmsg.NewPtrCreateTopicsRequest()
			req.TimeoutMillis = int32(createTimeout / time.Millisecond)
			t := kmsg.NewCreateTopicsRequestTopic()
			t.Topic, t.NumPartitions, t.ReplicationFactor = topic, int32(partitions), int16(replicas)
			for _, name := range slices.Sorted(maps.Keys(configs)) {
				c := kmsg.NewCreateTopicsRequestTopicConfig()
				c.Name, c.Value = name, kmsg.StringPtr(configs[name])
				t.Configs = append(t.Configs, c)
			}
			req.Topics = append(req.Topics, t)
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			for _, t := range r.(*kmsg.CreateTopicsResponse).Topics {
				return t.ErrorCode, transport.Text(t.ErrorMessage)
			}
			return kerr.UnknownServerError.Code, ""
		},
	}
	var res transport.Result
	for failures := 1; ; failures++ {
		res = tc.Lookup().Do(ctx, call)
		created = created || res.Attempts > 1 || res.NoResponse
		if !res.Class.Retries() { // otherwise the node is not the controller, or does not respond
			break
		}
		if !Backoff.Sleep(ctx, failures) {
			return false, fmt.Errorf("%w; last attempt: %w", context.Cause(ctx), res.Err)
		}
		call.Target = controller(ctx, tc)
	}
	switch {
	case res.Err == nil:
		return true, nil
	case errors.Is(res.Err, kerr.TopicAlreadyExists):
		return created, nil
	case !errors.Is(res.Err, kerr.TopicAuthorizationFailed):
		return false, res.Err
	}
	switch exists, err := query.TopicExists(ctx, tc, topic); { // the code is also returned for an existing topic
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return false, fmt.Errorf("%w; if the topic exists, DESCRIBE on it is enough", transport.DeniedTopic(err, kmsg.ACLOperationCreate, topic))
	case err != nil || exists:
		return false, err
	}
	return false, transport.DeniedTopic(res.Err, kmsg.ACLOperationCreate, topic)
}

// controller returns the node that metadata reports as the controller. Any Kafka broker would
// forward requests to the controller, but kfake's brokers do not.
func controller(ctx context.Context, tc *transport.Client) transport.Target {
	if resp, err := request.Metadata().RequestWith(ctx, tc.LookupClient()); err == nil && resp.ControllerID >= 0 {
		return transport.Node(resp.ControllerID)
	}
	return transport.AnyNode()
}

// transactionLogSafety returns the replication factor and minimum ISR of the transaction log. The
// log may not exist yet, since brokers create it on first use. For a user without permission to
// see these values it returns -1 and 0, which select the cluster's defaults.
func transactionLogSafety(ctx context.Context, tc *transport.Client) (replicas, isr int, err error) {
	found, err := query.DescribeTopics(ctx, tc, transactionLog)
	if err != nil {
		return 0, 0, err
	}
	configs, err := brokerConfigs(ctx, tc)
	if err != nil && !errors.Is(err, kerr.ClusterAuthorizationFailed) {
		return 0, 0, err
	}
	replicas = found[transactionLog].Replicas
	if replicas == 0 {
		replicas = number(configs["transaction.state.log.replication.factor"])
	}
	if replicas == 0 {
		replicas = -1
	}
	return replicas, number(configs["transaction.state.log.min.isr"]), nil
}

// brokerConfigs returns the configs of a broker, trying each in turn until one responds.
func brokerConfigs(ctx context.Context, tc *transport.Client) (map[string]string, error) {
	for attempt := 0; ; attempt++ {
		nodes, err := tc.Brokers(ctx)
		if err != nil || len(nodes) == 0 {
			return nil, err
		}
		node := nodes[attempt%len(nodes)] // only the broker itself knows all of its configs
		configs, err := query.ConfigValues(ctx, tc, transport.Node(node), kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(node)))
		if !errors.Is(err, query.ErrUnreachable) {
			return configs, err
		}
		if !Backoff.Sleep(ctx, attempt+1) {
			return nil, fmt.Errorf("%w; last attempt: %w", context.Cause(ctx), err)
		}
	}
}

func number(s string) int {
	n, _ := strconv.Atoi(s) // a missing value counts as 0
	return n
}
