package sources

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/wait"
)

// CheckDeadLetters returns an error if the dead-letter topic does not exist, and sets d.MaxAge.
// Found later, a missing topic would end the member at its first bad record, and in a share group
// each restart would increment that record's delivery count.
func CheckDeadLetters(ctx context.Context, tc *transport.Client, d *member.DeadLetters, maxBackoff time.Duration, report func(scheduler.Failure)) error {
	if d.Topic == "" {
		return nil
	}
	for failures := 1; ; failures++ {
		err := findOrCreate(ctx, tc, d.Topic)
		if err == nil {
			d.MaxAge = maxTimestampAge(ctx, tc, d.Topic)
			return nil
		}
		isMissing := errors.Is(err, kerr.UnknownTopicOrPartition) && failures > 4 // some brokers may not know a new topic yet
		err = &member.DeadLetterError{Err: fmt.Errorf("topic %q: %w", d.Topic, transport.DeniedTopic(err, kmsg.ACLOperationWrite, d.Topic))}
		if member.IsPermanent(err) || isMissing || ctx.Err() != nil {
			return err
		}
		delay := wait.UpTo(maxBackoff).After(failures)
		report(scheduler.Failure{Op: "start", Err: err, Backoff: delay})
		wait.Sleep(ctx, delay)
	}
}

// creationTime is how long a topic that is being created may be missing before that is reported.
const creationTime = 1500 * time.Millisecond

// findOrCreate returns nil if a topic exists. It creates a missing topic only with kgo.AllowAutoTopicCreation, and if
// the brokers allow that.
func findOrCreate(ctx context.Context, tc *transport.Client, topic string) error {
	mayCreate := tc.Values().AllowAutoTopicCreation
	began := time.Now()
	for {
		found, err := query.LookUpTopics(ctx, tc, []string{topic})
		if err == nil {
			err = found[topic].Err
		}
		mayAppear := mayCreate && errors.Is(err, kerr.UnknownTopicOrPartition)
		if !mayAppear || time.Since(began) >= creationTime {
			return err
		}
		tc.RefreshTopics(topic) // creates it
		if !wait.Sleep(ctx, creationTime/10) {
			return ctx.Err()
		}
	}
}

// maxTimestampAge returns half of the age at which a topic deletes or rejects a record. Without the
// DESCRIBE_CONFIGS ACL, it assumes the worst. A topic that overwrites timestamps accepts no age, because
// a replay needs the record's own.
func maxTimestampAge(ctx context.Context, tc *transport.Client, topic string) time.Duration {
	ctx, cancel := context.WithTimeout(ctx, query.CheckTimeout)
	defer cancel()
	const timestampType = "message.timestamp.type"
	keys := []string{"retention.ms", "message.timestamp.before.max.ms", "message.timestamp.difference.max.ms"}
	settings, _ := query.DescribeConfigs(ctx, tc, transport.AnyNode(), kmsg.ConfigResourceTypeTopic, topic, append(keys, timestampType)...)
	if kind := settings[timestampType].Value; kind != nil && *kind == "LogAppendTime" {
		return math.MinInt64
	}
	if _, isReadable := settings.Int("retention.ms"); !isReadable {
		return time.Minute
	}
	millis := int64(math.MaxInt64 / time.Millisecond)
	for _, key := range keys {
		if n, ok := settings.Int(key); ok && n >= 0 {
			millis = min(millis, n)
		}
	}
	return time.Duration(millis) * time.Millisecond / 2
}
