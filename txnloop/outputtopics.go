package txnloop

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/wait"
)

// outputTopics knows which topics a Run can write to.
//
// Suppose that one tenant's topic is missing. If only the commit noticed, it would wait seconds for the
// topic at each retry, and then abort the output of all other tenants. So each call's topics are checked
// before it counts as a success. That costs a request for each new topic, and one every recheckAfter for
// a topic that cannot be written.
type outputTopics struct {
	tc  *transport.Client
	cfg *config

	mu     sync.Mutex
	checks map[string]*topicCheck // the latest check of each topic
}

// topicCheck is one lookup of a topic. Its fields are set under outputTopics.mu before done is closed.
type topicCheck struct {
	done       chan struct{}
	err        error     // why the topic cannot be written; nil if it can, or if the lookup could not tell
	isWritable bool      // the lookup has succeeded, and has found nothing wrong
	since      time.Time // when the topic's first check began
	expires    time.Time // when the check must be repeated; zero while it runs, and if the topic is writable
}

const (
	// recheckAfter is how long the result of a failed check is reused.
	recheckAfter = 2 * time.Second
	// lookupLimit is how long a call waits for the check. Then the commit has to find out.
	lookupLimit = 2 * time.Second
	// newTopicTime is how long the first check waits for a missing topic, since a new one takes a while to reach
	// all brokers. autoCreatedTime replaces it if the lookup may have to create the topic.
	newTopicTime    = 150 * time.Millisecond
	autoCreatedTime = 1500 * time.Millisecond
	// deniedLimit is how long a consumer group tries to find any topic that it may write to.
	deniedLimit = 5 * time.Second
	// maxChecks is the number of topics at which all results are forgotten, which bounds the memory.
	maxChecks = 1 << 16
)

// topicOf returns the topic to which the producer will write r.
func (c *config) topicOf(r *kgo.Record) string {
	if r.Topic == "" || c.oneTopic {
		return c.defaultTopic
	}
	return r.Topic
}

// check returns a *member.OutputError if a broker says that the topic cannot be written. Concurrent calls share one
// lookup.
func (o *outputTopics) check(ctx context.Context, topic string) error {
	o.mu.Lock()
	previous := o.checks[topic]
	if previous != nil && !previous.hasExpired() {
		o.mu.Unlock()
		<-previous.done
		return previous.err
	}
	c := &topicCheck{done: make(chan struct{}), since: time.Now()}
	isNew := previous == nil
	if !isNew {
		c.since = previous.since
	}
	if o.checks == nil || len(o.checks) == maxChecks {
		o.checks = make(map[string]*topicCheck)
	}
	o.checks[topic] = c
	o.mu.Unlock()

	err := o.lookUp(ctx, topic, isNew)
	o.mu.Lock()
	defer o.mu.Unlock()
	c.isWritable = err == nil
	if !c.isWritable {
		c.expires = time.Now().Add(recheckAfter)
	}
	c.err = o.callError(topic, err)
	close(c.done)
	return c.err
}

// hasExpired reports whether the check must be repeated. outputTopics.mu is held.
func (c *topicCheck) hasExpired() bool { return !c.expires.IsZero() && !time.Now().Before(c.expires) }

// callError returns the error with which a lookup fails a call, or nil unless the topic is at fault.
func (o *outputTopics) callError(topic string, lookupErr error) error {
	if !member.IsTopicFault(lookupErr) {
		return nil
	}
	var err error = &member.OutputError{Topic: topic, Err: transport.DeniedTopic(lookupErr, kmsg.ACLOperationWrite, topic)}
	if !member.IsMissingTopic(err) {
		return err
	}
	err = fmt.Errorf("create the missing output %w", err)
	if o.cfg.waitsForTopics {
		return Retriable(err)
	}
	return err
}

// lookUp returns nil if a topic exists and the client may write to it. isNew means that this is the topic's first check,
// which briefly waits for a missing topic.
func (o *outputTopics) lookUp(ctx context.Context, name string, isNew bool) error {
	ctx, cancel := context.WithTimeout(ctx, lookupLimit)
	defer cancel()
	patience := newTopicTime
	if o.tc.Values().AllowAutoTopicCreation {
		patience = autoCreatedTime
	}
	for began := time.Now(); ; {
		topic, err := o.tc.Topic(ctx, name) // the writer needs it anyway
		if err != nil {
			return err
		}
		if topic.Err == nil {
			break
		}
		mayStillAppear := isNew && errors.Is(topic.Err, kerr.UnknownTopicOrPartition) && time.Since(began) < patience
		if !mayStillAppear {
			return topic.Err
		}
		if !wait.Sleep(ctx, newTopicTime/2) {
			return topic.Err
		}
	}
	forbidden, err := query.Forbidden(ctx, o.tc, kmsg.ACLOperationWrite, name)
	if len(forbidden) > 0 {
		return kerr.TopicAuthorizationFailed
	}
	return err
}

// forget drops all results. It is called when a Run begins, and when a commit has found a topic deleted or an ACL revoked.
func (o *outputTopics) forget() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.checks = nil
}

// areAllDenied reports whether the loop has found no topic that it may write to, not even for dead letters, and has
// lacked the ACL for one of them for deniedLimit.
func (o *outputTopics) areAllDenied(ctx context.Context) (denied bool) {
	if o.cfg.deadLetters != "" && o.check(ctx, o.cfg.deadLetters) == nil {
		return false
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, c := range o.checks {
		if c.isWritable {
			return false
		}
		if errors.Is(c.err, kerr.TopicAuthorizationFailed) && time.Since(c.since) >= deniedLimit {
			denied = true
		}
	}
	return denied
}

// checkOutput checks the topics of the records that were produced since the last check.
func (t *Tx) checkOutput() error {
	for topic := t.nextUnchecked(); topic != ""; topic = t.nextUnchecked() {
		if err := t.outputs.check(t.ctx, topic); err != nil {
			return err
		}
	}
	return nil
}

// nextUnchecked returns the next topic of the held output that differs from the last one checked, or "" if there is none.
func (t *Tx) nextUnchecked() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ; t.checked < len(t.held); t.checked++ {
		if topic := t.outputs.cfg.topicOf(t.held[t.checked].Record); topic != t.checkedTopic && topic != "" {
			t.checkedTopic = topic
			return topic
		}
	}
	return ""
}
