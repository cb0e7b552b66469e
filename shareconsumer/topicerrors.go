package shareconsumer

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/wait"
)

// A group coordinator accepts a subscription to a topic that is misspelled or has an invalid name, and assigns the
// partitions of the other topics. Only the topic's metadata shows that it is never read.

// warnOfTopicErrors logs each topic of a new subscription that does not exist, or has another error in two lookups
// in a row. One error can be transient, as while the topic is being created.
func (pr *protocol) warnOfTopicErrors(topics []string) {
	failing := pr.lookUpErrors(topics)
	for _, topic := range slices.Sorted(maps.Keys(failing)) {
		if errors.Is(failing[topic], kerr.UnknownTopicOrPartition) {
			pr.log.Log(kgo.LogLevelWarn, "subscribed topic does not exist; waiting for it", "group", pr.group, "topic", topic)
			delete(failing, topic)
		}
	}
	if len(failing) == 0 || !wait.Sleep(pr.closing, query.CheckInterval) {
		return
	}
	failing = pr.lookUpErrors(slices.Collect(maps.Keys(failing)))
	for _, topic := range slices.Sorted(maps.Keys(failing)) {
		// The quotes show a space in the name.
		pr.log.Log(kgo.LogLevelWarn, "subscribed topic cannot be read", "group", pr.group, "topic", strconv.Quote(topic), "err", failing[topic])
	}
}

// lookUpErrors refreshes the metadata of topics, and returns the errors of those that have one.
func (pr *protocol) lookUpErrors(topics []string) map[string]error {
	select {
	case <-pr.tc.RefreshTopics(topics...):
	case <-pr.closing.Done():
		return nil
	}
	failing := make(map[string]error)
	for _, topic := range topics {
		if t := pr.tc.CachedTopic(topic); t != nil && t.Err != nil {
			failing[topic] = t.Err
		}
	}
	return failing
}

// cachedTopicError returns the error of the first subscribed topic that had one in its last lookup. mu is held.
func (pr *protocol) cachedTopicError() error {
	for _, topic := range pr.topics {
		if t := pr.tc.CachedTopic(topic); t != nil && t.Err != nil {
			return fmt.Errorf("topic %q: %w", topic, t.Err)
		}
	}
	return nil
}
