package loop

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/transport"
)

// topicsInterval is how often a regular expression is matched with the topics of the cluster.
const topicsInterval = 30 * time.Second

// SubscribeMatching keeps the consumer subscribed to the topics that match: a share group knows topics
// only by name.
func (s *Share) SubscribeMatching(pattern *regexp.Regexp) {
	m := s.m
	s.background.Go(func() {
		var subscribed []string
		var retries Streak
		for m.Ctx.Err() == nil {
			all, err := m.lookUpTopics(m.Ctx)
			if err != nil {
				if m.Ctx.Err() == nil {
					m.reportAndPause(m.Ctx, &retries, Failure{Op: "list topics", Err: err, Backoff: m.Backoff(4)})
				}
				continue
			}
			retries.succeeded()
			maps.DeleteFunc(all, func(topic string, err error) bool {
				return err != nil || strings.HasPrefix(topic, "__") || topic == m.DeadLetterTopic || topic == s.cfg.ClaimLog || !pattern.MatchString(topic)
			})
			topics := slices.Sorted(maps.Keys(all))
			if !slices.Equal(topics, subscribed) {
				subscribed = topics
				s.Consumer.Subscribe(topics...)
			}
			Pause(m.Ctx, topicsInterval)
		}
	})
}

// lookUpTopics asks a broker for topics, all if none is named. It returns the error of
// each by name, nil for those that can be read.
func (m *Member[R]) lookUpTopics(ctx context.Context, names ...string) (map[string]error, error) {
	call := transport.TopicMetadata(names...)
	call.Code = func(resp kmsg.Response) (int16, string) { return resp.(*kmsg.MetadataResponse).ErrorCode, "" }
	res := m.tc.Lookup().Do(ctx, call)
	if res.Err != nil {
		return nil, res.Err
	}
	found := make(map[string]error)
	for _, t := range res.Resp.(*kmsg.MetadataResponse).Topics {
		if t.Topic != nil {
			found[*t.Topic] = kerr.ErrorForCode(t.ErrorCode)
		}
	}
	return found, nil
}

// ReportMissing reports the topics that do not exist. kgo waits for them without a word.
func (m *Member[R]) ReportMissing(topics []string) error {
	found, err := m.lookUpTopics(m.Ctx, topics...)
	maps.DeleteFunc(found, func(_ string, err error) bool { return !errors.Is(err, kerr.UnknownTopicOrPartition) })
	if len(found) > 0 {
		m.Worker.Failed(Failure{Op: "find topics", Err: fmt.Errorf("waiting for %q to be created: %w", slices.Sorted(maps.Keys(found)), kerr.UnknownTopicOrPartition)})
	}
	return err
}
