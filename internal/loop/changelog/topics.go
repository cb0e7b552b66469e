package changelog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/logtopic"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// Spec describes a table.
type Spec struct {
	// Changelog is the name of the topic that stores the table.
	Changelog string
	// Lifetime is how long a value lasts after it was set (state.ExpireAfter), or 0 for no limit.
	Lifetime time.Duration
	// AcceptsOffsets makes a restore continue despite a mismatch (state.AcceptOffsets).
	AcceptsOffsets bool
	// Err is why the table cannot be used.
	Err error
}

// leastRetentionMillis is how long the changelog must keep a record, or 0 for forever. A healthy horizon is already a
// little more than a lifetime old, and the digest can be checked only while the log still reaches back to it.
func (s Spec) leastRetentionMillis() int64 {
	if s.Lifetime == 0 {
		return 0
	}
	return 2 * max(1, s.Lifetime.Milliseconds())
}

// longestOutage is how much longer than needed a new changelog keeps its records. Kafka keeps the input that long by
// default, so the values outlast any outage that the input does.
const longestOutage = 7 * 24 * time.Hour

// Topics describes and checks a table's changelog and its input topic, and creates the changelog.
type Topics struct {
	Spec

	Client *transport.Client
	Input  string
}

// layout is what the brokers say about the two topics.
type layout struct {
	input       input // zero while the input does not exist
	inputID     [16]byte
	changelogID [16]byte
	// configs has the changelog's settings. It is nil if the user may not read them, or only lookUp was called.
	configs map[string]string
}

// defectError means that somebody has to change the topics.
type defectError struct{ error }

func (e defectError) Unwrap() error { return e.error }

// defectf returns a defectError that names the changelog.
func (t Topics) defectf(format string, args ...any) error {
	return defectError{fmt.Errorf("changelog %q: %w", t.Changelog, fmt.Errorf(format, args...))}
}

// IsFinal reports whether an error of this package would recur until somebody acts.
func IsFinal(err error) bool {
	_, isDefect := errors.AsType[defectError](err)
	return isDefect ||
		errors.Is(err, ErrMismatch) ||
		errors.Is(err, kerr.TopicAuthorizationFailed) ||
		errors.Is(err, kgo.ErrClientClosed)
}

// retryUntilPropagated repeats a lookup for up to [PropagationTime] while the topic is missing or access is denied,
// since a broker may only be behind. needs is the ACL that the error names if access stays denied.
func (t Topics) retryUntilPropagated(ctx context.Context, needs kmsg.ACLOperation, lookUp func() error) error {
	began := time.Now()
	for failures := 1; ; failures++ {
		err := lookUp()
		isMissing := errors.Is(err, kerr.UnknownTopicOrPartition)
		isDenied := errors.Is(err, kerr.TopicAuthorizationFailed)
		if !isMissing && !isDenied {
			return err
		}
		mayRetry := time.Since(began) < PropagationTime
		if mayRetry {
			mayRetry = wait.UpTo(PropagationTime/6).Sleep(ctx, failures)
		}
		switch {
		case mayRetry:
			continue
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case isMissing:
			return t.defectf("check its name, or create it with Table.CreateChangelog: %w", kerr.UnknownTopicOrPartition)
		default:
			return transport.DeniedTopic(err, needs, t.Changelog)
		}
	}
}

// lookUp returns the layout without its configs, and the changelog's number of partitions. It needs one request.
func (t Topics) lookUp(ctx context.Context) (l layout, changelogPartitions int, _ error) {
	err := t.retryUntilPropagated(ctx, kmsg.ACLOperationRead, func() error {
		found, err := query.LookUpTopics(ctx, t.Client, []string{t.Input, t.Changelog})
		if err != nil {
			return err
		}
		in := found[t.Input]
		log := found[t.Changelog]
		l = layout{input: inputOf(in.ID, in.Partitions), inputID: in.ID, changelogID: log.ID}
		changelogPartitions = log.Partitions
		return log.Err
	})
	return l, changelogPartitions, err
}

// describe returns the whole layout. It fails if the changelog's partitions or configs do not fit the table.
func (t Topics) describe(ctx context.Context) (layout, error) {
	l, partitions, err := t.lookUp(ctx)
	if err != nil {
		return l, err
	}
	if n := int(l.input.partitions); n > 0 && n != partitions {
		return l, t.defectf("it has %d partitions, but the input %q has %d: if the changelog is unused, delete it, and call Table.CreateChangelog; if the input has grown, %s",
			partitions, t.Input, n, remedyGrown)
	}
	err = t.retryUntilPropagated(ctx, kmsg.ACLOperationRead, func() (err error) {
		l.configs, err = query.ConfigValues(ctx, t.Client, transport.AnyNode(), kmsg.ConfigResourceTypeTopic, t.Changelog)
		if errors.Is(err, kerr.TopicAuthorizationFailed) {
			return nil // the checkpoints would still notice what a wrong config deletes
		}
		return err
	})
	if err == nil && l.configs != nil {
		err = t.checkConfigs(l.configs)
	}
	return l, err
}

const (
	cleanupPolicy  = "cleanup.policy"
	retentionMs    = "retention.ms"
	retentionBytes = "retention.bytes"
	timestampType  = "message.timestamp.type"
)

// limitOf returns a retention setting, or a negative number if it deletes nothing.
func limitOf(configs map[string]string, name string) int64 {
	limit, err := strconv.ParseInt(configs[name], 10, 64)
	if err != nil || !strings.Contains(configs[cleanupPolicy], "delete") {
		return -1
	}
	return limit
}

// mayBeLost ends each error about retention. Without it, a user would take the corrected setting for a complete repair.
const mayBeLost = "; if the table has been in use, values may already be lost, and correcting the setting does not bring them back " +
	`(see "When retention has deleted values" in docs/reference/state.md)`

// checkConfigs returns a defectError if the changelog's configs could lose values that the table still needs.
func (t Topics) checkConfigs(configs map[string]string) error {
	policy := configs[cleanupPolicy]
	millis := limitOf(configs, retentionMs)
	deletesByAge := millis >= 0
	switch {
	case !strings.Contains(policy, "compact"), t.Lifetime == 0 && deletesByAge:
		return t.defectf("its %s is %q, so retention would delete values: set it to %q"+mayBeLost, cleanupPolicy, policy, t.recommendedConfigs()[cleanupPolicy])
	case limitOf(configs, retentionBytes) >= 0:
		return t.defectf("its %s is %s, so retention would delete values: set it to -1"+mayBeLost, retentionBytes, configs[retentionBytes])
	case deletesByAge && millis < t.leastRetentionMillis():
		return t.defectf("its %s is %d, but ExpireAfter(%v) needs at least twice that time: set it to %s"+mayBeLost,
			retentionMs, millis, t.Lifetime, t.recommendedConfigs()[retentionMs])
	case t.Lifetime > 0 && configs[timestampType] == "LogAppendTime":
		return t.defectf("ExpireAfter needs the records' own timestamps: set %s to CreateTime", timestampType)
	}
	return nil
}

// recommendedConfigs returns the configs that a new changelog gets.
func (t Topics) recommendedConfigs() map[string]string {
	// Kafka never compacts the segment that it is writing, so with the default, each restore could read a gigabyte more.
	configs := map[string]string{cleanupPolicy: "compact", "segment.bytes": strconv.Itoa(64 << 20)}
	if t.Lifetime > 0 {
		configs[cleanupPolicy] = "compact,delete"
		configs[timestampType] = "CreateTime"
		configs[retentionBytes] = "-1"
		configs[retentionMs] = strconv.FormatInt(t.leastRetentionMillis()+longestOutage.Milliseconds(), 10)
	}
	return configs
}

// The warnings of Check.
const (
	ConfigsHidden = "cannot verify that the changelog is compacted: missing DESCRIBE_CONFIGS ACL on the topic"
	NoRetention   = "the changelog keeps expired values forever: give it cleanup.policy=compact,delete and a retention.ms of twice the ExpireAfter time or more"
)

// Check fails if a loop cannot use the changelog. It may return a warning.
func (t Topics) Check(ctx context.Context) (warning string, _ error) {
	l, err := t.describe(ctx)
	if err != nil {
		return "", err
	}
	if l.configs == nil {
		warning = ConfigsHidden
	} else if t.Lifetime > 0 && limitOf(l.configs, retentionMs) < 0 {
		warning = NoRetention
	}
	for _, op := range []kmsg.ACLOperation{kmsg.ACLOperationRead, kmsg.ACLOperationWrite} {
		err := t.retryUntilPropagated(ctx, op, func() error {
			forbidden, err := query.Forbidden(ctx, t.Client, op, t.Changelog)
			if err == nil && len(forbidden) > 0 {
				return kerr.TopicAuthorizationFailed
			}
			return err
		})
		if err != nil {
			return warning, err
		}
	}
	return warning, nil
}

// Create creates the changelog unless it exists, and fails if it cannot hold the table.
func (t Topics) Create(ctx context.Context) error {
	found, err := t.awaitInput(ctx)
	if err != nil {
		return err
	}
	if found[t.Changelog].Partitions != 0 {
		_, err := t.describe(ctx)
		return err
	}
	replicas, configs, err := logtopic.Plan(ctx, t.Client)
	if err != nil {
		return err
	}
	maps.Copy(configs, t.recommendedConfigs())
	return t.createUntilKnown(ctx, found[t.Input].Partitions, replicas, configs)
}

// awaitInput looks up both topics until the input exists, for up to [PropagationTime]. It returns them by name.
func (t Topics) awaitInput(ctx context.Context) (map[string]query.Topic, error) {
	began := time.Now()
	for failures := 1; ; failures++ {
		found, err := query.LookUpTopics(ctx, t.Client, []string{t.Input, t.Changelog})
		if err != nil {
			return nil, err
		}
		in := found[t.Input]
		if in.Partitions != 0 {
			return found, nil
		}
		mayRetry := time.Since(began) < PropagationTime
		if mayRetry {
			mayRetry = logtopic.Backoff.Sleep(ctx, failures)
		}
		if !mayRetry {
			cause := errors.Join(transport.DeniedTopic(in.Err, kmsg.ACLOperationDescribe, t.Input), ctx.Err())
			return nil, fmt.Errorf("the input topic %q must exist first: %w", t.Input, cause)
		}
	}
}

// createdPropagationTime replaces PropagationTime once the controller has confirmed that the topic exists.
const createdPropagationTime = time.Minute

// createUntilKnown creates the changelog and checks it. A busy broker may take longer than PropagationTime to learn of
// it, and Create would then tell its caller to create the topic that it has just created.
//
// Each attempt creates the topic again, because the controller may have meant one that it was still deleting.
func (t Topics) createUntilKnown(ctx context.Context, partitions, replicas int, configs map[string]string) error {
	for waited := time.Duration(0); waited < createdPropagationTime; {
		if _, err := logtopic.Create(ctx, t.Client, t.Changelog, partitions, replicas, configs); err != nil {
			return err
		}
		began := time.Now()
		_, err := t.describe(ctx) // retries a missing topic for PropagationTime, so this loop needs no backoff
		if !errors.Is(err, kerr.UnknownTopicOrPartition) {
			return err
		}
		waited += time.Since(began)
	}
	return fmt.Errorf("the controller has the topic, but a broker does not know it after %v; the broker is behind, or a deletion of the topic is pending: %w",
		createdPropagationTime, kerr.UnknownTopicOrPartition)
}
