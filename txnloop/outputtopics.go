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
	checks map[string]*topicCheck
}

// topicCheck is one lookup of a topic. Its fields are set under outputTopics.mu before done is closed.
type topicCheck struct {
	done       chan struct{}
	err        error
	isWritable bool
	since      time.Time // of the topic's first check
	expires    time.Time // zero while it runs, and if the topic is writable
}

const (
	recheckAfter = 2 * time.Second
	// lookupLimit is how long a call waits for the check. Then the commit has to find out.
	lookupLimit = 2 * time.Second
	// A new topic takes a while to reach all brokers, and longer if the lookup has to create it.
	newTopicTime    = 150 * time.Millisecond
	autoCreatedTime = 1500 * time.Millisecond
	// deniedLimit is how long a consumer group tries to find any topic that it may write to.
	deniedLimit = 5 * time.Second
	maxChecks   = 1 << 16
)

func (c *config) topicOf(r *kgo.Record) string {
	if r.Topic == "" || c.oneTopic {
		return c.defaultTopic
	}
	return r.Topic
}

// check returns a *member.OutputError if a broker says that the topic cannot be written.
func (o *outputTopics) check(ctx context.Context, topic string) error {
	o.mu.Lock()
	c := o.checks[topic]
	if c != nil && (c.expires.IsZero() || time.Now().Before(c.expires)) {
		o.mu.Unlock()
		<-c.done
		return c.err
	}
	isNew, since := c == nil, time.Now()
	if !isNew {
		since = c.since
	}
	if o.checks == nil || len(o.checks) == maxChecks {
		o.checks = make(map[string]*topicCheck)
	}
	c = &topicCheck{done: make(chan struct{}), since: since}
	o.checks[topic] = c
	o.mu.Unlock()

	err := o.lookUp(ctx, topic, isNew)
	o.mu.Lock()
	defer o.mu.Unlock()
	if c.isWritable = err == nil; !c.isWritable {
		c.expires = time.Now().Add(recheckAfter)
	}
	if member.IsTopicFault(err) {
		c.err = &member.OutputError{Topic: topic, Err: transport.DeniedTopic(err, kmsg.ACLOperationWrite, topic)}
	}
	if member.IsMissingTopic(c.err) {
		c.err = fmt.Errorf("create the missing output %w", c.err)
	}
	if o.cfg.waitsForTopics && member.IsMissingTopic(c.err) {
		c.err = Retriable(c.err)
	}
	close(c.done)
	return c.err
}

func (o *outputTopics) lookUp(ctx context.Context, name string, isNew bool) error {
	ctx, cancel := context.WithTimeout(ctx, lookupLimit)
	defer cancel()
	patience := newTopicTime
	if creates, _ := o.tc.OptValue(kgo.AllowAutoTopicCreation).(bool); creates {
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
		if !isNew || !errors.Is(topic.Err, kerr.UnknownTopicOrPartition) || time.Since(began) >= patience || !wait.Sleep(ctx, newTopicTime/2) {
			return topic.Err
		}
	}
	forbidden, err := query.Forbidden(ctx, o.tc, kmsg.ACLOperationWrite, name)
	if len(forbidden) > 0 {
		return kerr.TopicAuthorizationFailed
	}
	return err
}

// forget follows a commit that has found a topic deleted or an ACL revoked.
func (o *outputTopics) forget() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.checks = nil
}

// areAllDenied reports whether the loop has found nothing that it may write to, not even dead letters.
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
		denied = denied || errors.Is(c.err, kerr.TopicAuthorizationFailed) && time.Since(c.since) >= deniedLimit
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
