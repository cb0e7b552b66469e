package claimlog

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/kafka/logtopic"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// Plan returns the replication factor and the configs with which Create creates a topic.
func Plan(ctx context.Context, tc *transport.Client, topic string, configs map[string]string) (replicas int, all map[string]string, err error) {
	replicas, all, err = logtopic.Plan(ctx, tc)
	if err != nil {
		return 0, nil, err
	}
	maps.Copy(all, map[string]string{
		"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": "-1",
		"segment.bytes": strconv.Itoa(16 << 20), // a broker deletes whole segments
	})
	maps.Copy(all, configs)
	if err := checkConfigs(all); err != nil {
		return 0, nil, fmt.Errorf("%w: topic %q: %w", ErrConfig, topic, err)
	}
	return replicas, all, nil
}

// Create creates the topic of a claim log, or checks it if it already exists. configs are added
// to the topic's configuration. It waits until the brokers know the topic.
func Create(ctx context.Context, tc *transport.Client, topic string, configs map[string]string) error {
	l := New(tc, topic, "")
	defer func() { _ = l.Close(ctx, false) }()
	replicas, all, err := Plan(ctx, tc, topic, configs)
	if err != nil {
		return err
	}
	mayBeOurs := false
	waitLog := transport.NewWaitLog(tc.Logger(), "the brokers to learn of the claim log")
	for failures := 1; ; failures++ {
		// Each attempt creates the topic again, or one that is deleted meanwhile would be awaited forever.
		created, err := logtopic.Create(ctx, tc, topic, 1, replicas, all)
		if err != nil {
			return fmt.Errorf("creating topic %q: %w", topic, err)
		}
		mayBeOurs = mayBeOurs || created
		err = l.initialize(ctx, mayBeOurs)
		isStillUnknown := isMissing(err) || errors.Is(err, ErrLost)
		if !isStillUnknown {
			waitLog.Over()
			return err
		}
		waitLog.Failed(kerr.UnknownTopicOrPartition, "topic", topic)
		if !logtopic.Backoff.Sleep(ctx, failures) {
			return fmt.Errorf("%w: topic %q was created, but some broker does not know it yet", context.Cause(ctx), topic)
		}
	}
}

// CreateForNewGroup creates the log's topic if it is missing and the group has no progress. The log of any other
// group may have been deleted with claims that are still needed, so Open reports that.
func (l *Log) CreateForNewGroup(ctx context.Context) error {
	if l.isOpen() {
		return nil
	}
	exists, err := query.TopicExists(ctx, l.tc, l.topic)
	if err != nil {
		return l.explain("checking", err)
	}
	if exists {
		return nil
	}
	hasProgress, err := query.ShareGroupHasProgress(ctx, l.tc, l.group)
	if err != nil || hasProgress {
		return ofGroup(err)
	}
	err = Create(ctx, l.tc, l.topic, nil)
	code, isFromBroker := errors.AsType[*kerr.Error](err)
	if isFromBroker && !code.Retriable {
		return fmt.Errorf(`%w: topic %q does not exist, and this member cannot create it; have an administrator run "ktxn claims create": %w`, ErrConfig, l.topic, err)
	}
	return err
}

// initialize checks a topic that the controller has, and writes the first record if it may be new.
// It fails with UNKNOWN_TOPIC_OR_PARTITION while some broker would tell a member that it is missing.
func (l *Log) initialize(ctx context.Context, mayBeNew bool) error {
	responses, err := l.tc.EveryBroker(ctx, query.MetadataCall(l.topic))
	if err != nil {
		return l.explain("checking", err)
	}
	for _, resp := range responses {
		err := query.TopicsOf(resp)[l.topic].Err
		cannotInitialize := mayBeNew && errors.Is(err, kerr.TopicAuthorizationFailed)
		if isMissing(err) || cannotInitialize {
			return l.explain("writing", err)
		}
	}
	t, err := l.find(ctx)
	if err != nil || !mayBeNew {
		return err
	}
	l.mu.Lock()
	l.id = t.ID
	l.mu.Unlock()
	if end, err := l.offset(ctx, request.Latest); err != nil || end > 0 {
		return err
	}
	// The first record identifies the topic as a claim log: see BumpGeneration.
	return l.write(ctx, Record{Checkpoint: make(map[string]Done)}.Encode())
}

// openInitialized is Open, but rejects an empty topic, which may not be meant as a claim log. It returns
// the group's generation.
func (l *Log) openInitialized(ctx context.Context) (generation int64, _ error) {
	if err := l.Open(ctx); err != nil {
		return 0, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.view.Next() == 0 {
		return 0, fmt.Errorf("%w: topic %q has no records; CreateClaimLog writes the first one", ErrConfig, l.topic)
	}
	return l.view.Generation(l.group), nil
}

// BumpGeneration lets a group reprocess records that are done. It returns the new generation.
func BumpGeneration(ctx context.Context, tc *transport.Client, topic, group string) (int64, error) {
	l := New(tc, topic, group)
	defer func() { _ = l.Close(ctx, false) }()
	generation, err := l.openInitialized(ctx)
	if err != nil {
		return 0, err
	}
	next := generation + 1
	record := Record{Checkpoint: map[string]Done{group: {Generation: next}}}
	l.mu.Lock()
	for _, kind := range offsetKinds {
		if _, isStored := l.view.done[kind.nameFor(group)]; isStored {
			record.Checkpoint[kind.nameFor(group)] = Done{Generation: next}
		}
	}
	l.mu.Unlock()
	if err := l.write(ctx, record.Encode()); err != nil {
		return 0, err
	}
	return next, nil
}
