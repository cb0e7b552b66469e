package claimlog

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// topicTimeout is how long the brokers may report a topic as unknown, since a new topic takes
// time to propagate to all of them.
const topicTimeout = 2 * time.Second

// errMissing means that the topic does not exist.
var errMissing = errors.New("does not exist")

func isMissing(err error) bool {
	return errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kerr.UnknownTopicID)
}

// find checks the topic's configuration and returns fresh metadata. The client's cache may still
// hold a deleted topic of the same name.
func (l *Log) find(ctx context.Context) (*transport.Topic, error) {
	waiting := transport.NewWaitLog(l.tc.Logger(), "the claim log to be created")
	began := time.Now()
	for {
		// Check first: with kgo.AllowAutoTopicCreation, refresh would create a missing topic with the
		// wrong configuration.
		err := l.check(ctx)
		switch {
		case err == nil:
			if err := l.refresh(ctx); err != nil {
				return nil, err
			}
			return l.existing(ctx)
		case errors.Is(err, kerr.LeaderNotAvailable): // it is being created
			waiting.Failed(err, "topic", l.topic)
		case !isMissing(err):
			return nil, err
		case time.Since(began) > topicTimeout:
			return nil, l.missing(kerr.UnknownTopicOrPartition)
		}
		if !wait.Sleep(ctx, 100*time.Millisecond) {
			return nil, context.Cause(ctx)
		}
	}
}

// missing returns the ErrConfig for a topic that does not exist.
func (l *Log) missing(cause error) error {
	return fmt.Errorf(`%w: topic %q %w; members create it only for a group without progress, so check its name, `+
		`and then run "ktxn claims create" or call CreateClaimLog: %w`, ErrConfig, l.topic, errMissing, cause)
}

// existing returns the topic, which must exist.
func (l *Log) existing(ctx context.Context) (*transport.Topic, error) {
	began := time.Now()
	for {
		t, err := l.tc.Topic(ctx, l.topic)
		switch {
		case err != nil:
			return nil, err
		case t.Err == nil && len(t.Partitions) > 0:
			return t, nil
		case isMissing(t.Err) && time.Since(began) > topicTimeout:
			return nil, l.missing(t.Err)
		case t.Err != nil && !isMissing(t.Err) && !errors.Is(t.Err, kerr.LeaderNotAvailable):
			return nil, l.explain("finding", t.Err)
		}
		if err := l.refresh(ctx); err != nil {
			return nil, err
		}
	}
}

// leader returns the leader of the topic's partition. It fails if the topic was deleted or
// recreated.
func (l *Log) leader(ctx context.Context) (int32, error) {
	t, err := l.existing(ctx)
	l.mu.Lock()
	id := l.id
	l.mu.Unlock()
	switch {
	case errors.Is(err, errMissing):
		return 0, fmt.Errorf("%w: topic %q was deleted", ErrLost, l.topic)
	case err != nil:
		return 0, err
	case t.ID != id:
		return 0, fmt.Errorf("%w: topic %q was deleted and recreated", ErrLost, l.topic)
	}
	return t.Partitions[0].Leader, nil
}

// atLeader calls send with the leader of the log, and retries as long as send reports that the
// node is not the leader or does not respond. Unlike a [query.Snapshot], it has no timeout of its own and
// logs a long wait, because a member must outlast an outage.
func (l *Log) atLeader(ctx context.Context, doing string, send func(leader int32) (moved bool, err error)) error {
	wait := transport.NewWaitLog(l.tc.Logger(), "the leader of the claim log")
	for {
		leader, err := l.leader(ctx)
		if err != nil {
			return err
		}
		moved := true
		err = kerr.LeaderNotAvailable
		if leader >= 0 {
			moved, err = send(leader)
		}
		if err == nil {
			wait.Over()
			return nil
		}
		if !moved {
			return l.explain(doing, err)
		}
		wait.Failed(err, "topic", l.topic)
		if ended := l.refresh(ctx); ended != nil {
			return l.explain(doing, fmt.Errorf("%w; last attempt: %w", ended, err))
		}
	}
}

// refresh refreshes the topic's metadata and then pauses briefly.
func (l *Log) refresh(ctx context.Context) error {
	select {
	case <-l.tc.RefreshTopics(l.topic):
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	wait.Sleep(ctx, 20*time.Millisecond)
	return context.Cause(ctx)
}

// explain wraps err with the operation and, if there is one, the remedy.
func (l *Log) explain(doing string, err error) error {
	if !errors.Is(err, kerr.TopicAuthorizationFailed) {
		return fmt.Errorf("%s the claim log in topic %q: %w", doing, l.topic, err)
	}
	op := kmsg.ACLOperationRead
	switch doing {
	case "writing":
		op = kmsg.ACLOperationWrite
	case "trimming":
		op = kmsg.ACLOperationDelete
	}
	return denied(transport.DeniedTopic(err, op, l.topic))
}

// denied wraps an error that names a missing ACL on a claim log.
func denied(err error) error {
	return fmt.Errorf("%w: members need READ and WRITE on it, and DELETE to trim it: %w", ErrConfig, err)
}

// groupError is an ErrConfig whose message does not blame the claim log for a problem of the group.
type groupError struct{ error }

func (e groupError) Unwrap() []error { return []error{ErrConfig, e.error} }

// ofGroup makes a missing ACL on the group an ErrConfig.
func ofGroup(err error) error {
	if errors.Is(err, kerr.GroupAuthorizationFailed) {
		return groupError{err}
	}
	return err
}

// ExplainWrite wraps the error from writing a claim.
func (l *Log) ExplainWrite(err error) error {
	if isMissing(err) {
		return fmt.Errorf("%w: topic %q was deleted: %w", ErrLost, l.topic, err)
	}
	return l.explain("writing", err)
}

// offset returns the start or end offset of the log. Unlike the high watermark in a Fetch
// response, it never comes from a new leader that has yet to catch up with what was written
// before its election.
func (l *Log) offset(ctx context.Context, which int64) (offset int64, err error) {
	err = l.atLeader(ctx, "reading", func(leader int32) (bool, error) {
		var res transport.Result
		offset, res = query.Offset(ctx, l.tc, leader, l.topic, 0, which, request.ReadUncommitted)
		return res.Class == transport.ClassRefresh, res.Err
	})
	return offset, err
}
