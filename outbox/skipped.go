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
// its whole transaction, and then fail it (rule 12 in relay.go).
type skippedTopics struct {
	byName   map[string]*skippedTopic
	failures map[string]int // how often each topic has failed since one of its rows was last sent
	summary  error          // caches the result of err

	yieldedAt time.Time // when the last yield began
	yieldsAt  time.Time // the earliest time at which the next yield may begin
}

type skippedTopic struct {
	until    time.Time // the earliest time for the topic's next lookup
	err      error     // why the topic cannot be written, or nil if it only yields
	owesTurn bool      // the topic stays skipped until the other topics have had a batch, whatever the time
}

func (s *skippedTopics) has(topic string) bool { return s.byName[topic] != nil }
func (s *skippedTopics) isEmpty() bool         { return len(s.byName) == 0 }
func (s *skippedTopics) names() []string       { return slices.Sorted(maps.Keys(s.byName)) }

// add skips a topic, unless it is skipped already, and returns its entry.
func (s *skippedTopics) add(topic string) *skippedTopic {
	if !s.has(topic) {
		s.byName[topic] = &skippedTopic{owesTurn: true}
	}
	s.summary = nil
	return s.byName[topic]
}

func (s *skippedTopics) remove(topic string) {
	delete(s.byName, topic)
	s.summary = nil
}

// keepOnly forgets the skipped topics that have no rows, and their failures.
func (s *skippedTopics) keepOnly(hasRows func(topic string) bool) {
	for name := range s.byName {
		if !hasRows(name) {
			s.remove(name)
			delete(s.failures, name)
		}
	}
}

// sent ends the backoff of the rows' topics. A lookup does not, since writes can fail although it succeeds.
func (s *skippedTopics) sent(rows []row) {
	for i := 0; i < len(rows) && len(s.failures) > 0; i++ {
		delete(s.failures, rows[i].topic)
	}
}

// due returns the topics to look up again.
func (s *skippedTopics) due() (names []string) {
	now := time.Now()
	for name, t := range s.byName {
		if !t.owesTurn && now.After(t.until) {
			names = append(names, name)
		}
	}
	return names
}

// yield skips a topic until the others have had one batch, so that a flood of rejected rows does not starve them.
// Finding their rows means passing all of this topic's, so yields may take at most half of the time.
func (s *skippedTopics) yield(topic string) {
	now := time.Now()
	if !now.Before(s.yieldsAt) && !s.has(topic) {
		s.add(topic)
		s.yieldedAt = now
	}
}

// othersHadTurn notes that a poll has found the next rows of the other topics, or that there are none. It
// returns the topics that have only yielded, for the caller to release.
func (s *skippedTopics) othersHadTurn() (yielded []string) {
	for name, t := range s.byName {
		t.owesTurn = false
		if t.err == nil {
			yielded = append(yielded, name)
		}
	}
	if len(yielded) > 0 {
		s.yieldsAt = time.Now().Add(time.Since(s.yieldedAt))
	}
	return yielded
}

// err returns an error that names all topics that cannot be written, or nil if there are none.
func (s *skippedTopics) err() error {
	if s.summary != nil || s.isEmpty() {
		return s.summary
	}
	var all topicsError
	for _, name := range s.names() {
		if err := s.byName[name].err; err != nil {
			all.topics = append(all.topics, name)
			all.errs = append(all.errs, err)
		}
	}
	if len(all.errs) == 1 {
		s.summary = all.errs[0]
	} else if len(all.errs) > 1 {
		s.summary = &all
	}
	return s.summary
}

// topicsError wraps the errors of several topics, and shows only the first in full.
type topicsError struct {
	topics []string
	errs   []error
}

func (e *topicsError) Error() string {
	return fmt.Sprintf("%v; rows also wait for the topics %q", e.errs[0], e.topics[1:])
}

func (e *topicsError) Unwrap() []error { return e.errs }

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

// skipTopic makes a topic's rows wait, and reports why. The time until its next lookup grows with each failure.
func (w *worker) skipTopic(topic string, cause error) {
	t := w.skipped.add(topic)
	w.skipped.failures[topic]++
	backoff := wait.UpTo(maxBackoff).After(w.skipped.failures[topic] + 1)
	t.until = time.Now().Add(backoff)
	t.err = &topicError{topic, cause}
	w.report(Failure{Err: w.fail(opFindTopic, t.err), Backoff: backoff})
}
