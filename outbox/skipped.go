package outbox

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/wait"
)

// skippedTopics are those whose rows stay in the table for now. One record for such a topic would hold up
// its whole transaction, and then fail it (rule 12).
type skippedTopics map[string]*skippedTopic

type skippedTopic struct {
	until    time.Time
	failures int
	err      error // nil if it only yields
	isDue    bool  // the next query leaves it out, whatever the time
}

// current returns the topics for the next query to leave out.
func (s skippedTopics) current() (names []string) {
	for name, t := range s {
		if t.isDue || time.Now().Before(t.until) {
			names = append(names, name)
		}
		t.isDue = false
	}
	return names
}

// yield gives the other topics one batch, so that a flood of rejected rows does not starve them.
func (s skippedTopics) yield(topic string) { s[topic] = &skippedTopic{isDue: true} }

func (s skippedTopics) firstErr() error {
	for _, name := range slices.Sorted(maps.Keys(s)) {
		if s[name].err != nil {
			return s[name].err
		}
	}
	return nil
}

// topicError is why a topic is skipped.
type topicError struct {
	topic string
	err   error
}

func (e *topicError) Error() string {
	if errors.Is(e.err, kerr.UnknownTopicOrPartition) {
		return fmt.Sprintf("the rows for topic %q wait until it is created: %v", e.topic, e.err)
	}
	return fmt.Sprintf("the rows for topic %q wait: %v", e.topic, e.err)
}

func (e *topicError) Unwrap() error { return e.err }

func (w *worker) skipTopic(topic string, cause error) {
	if w.skipped[topic] == nil {
		w.skipped[topic] = new(skippedTopic)
	}
	t := w.skipped[topic]
	t.failures++
	backoff := wait.UpTo(maxBackoff).After(t.failures + 1)
	t.until, t.isDue, t.err = time.Now().Add(backoff), true, w.fail(opFindTopic, &topicError{topic, cause})
	w.report(Failure{Err: t.err, Backoff: backoff})
}
