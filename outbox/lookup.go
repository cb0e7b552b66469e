package outbox

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// recheckAfter is how long a lookup is trusted. It is short because a topic below its
// min.insync.replicas must not even be tried. The broker adds the partition to the transaction, rejects
// the records, and then rejects the abort marker too. The ID stays in PrepareAbort until the replicas
// are back (seen on Kafka 4.4.0), and can begin no other transaction.
const recheckAfter = time.Second

// lookUpTopicsOf makes sure that the topic of each row that may be sent has just been found writable, or is skipped.
func (s *sendingWorker) lookUpTopicsOf(ctx context.Context, rows []head) error {
	due := make(map[string]bool)
	oldest := time.Now().Add(-recheckAfter)
	for _, r := range rows {
		at, ok := s.writable[r.topic]
		needsLookup := !ok || at.Before(oldest)
		if needsLookup && !s.mustWait(r) {
			due[r.topic] = true
		}
	}
	if len(due) == 0 {
		return nil
	}
	return s.lookUpSoon(ctx, slices.Sorted(maps.Keys(due)))
}

// isWritable reports whether this session's last lookup of a topic has found it writable.
func (s *sendingWorker) isWritable(topic string) bool { return !s.writable[topic].IsZero() }

// lookUpSoon calls lookUp with a short deadline, which doubles with each attempt. It thus does not wait for a silent
// broker, which the batch may not even need: after a deadline, the transport queries another.
func (s *sendingWorker) lookUpSoon(ctx context.Context, names []string) error {
	return s.step(ctx, opFindTopic, func(ctx context.Context) error {
		for limit := time.Second; ; limit *= 2 {
			bounded, cancel := context.WithTimeout(ctx, limit)
			err := s.lookUp(bounded, names)
			isLate := bounded.Err() != nil
			cancel()
			if err == nil || !isLate || ctx.Err() != nil {
				return err
			}
		}
	})
}

var errOwnTopic = errors.New("it is the topic of the relay's receipts")

// lookUp queries the state of the topics, and enters each in s.writable or skips it (rule 12 in relay.go).
func (s *sendingWorker) lookUp(ctx context.Context, names []string) error {
	found, err := query.LookUpTopics(ctx, s.tc, names)
	if err != nil {
		return err
	}
	// A write without the ACL fails immediately, so that is checked only once.
	unverified := slices.DeleteFunc(slices.Clone(names), s.isWritable)
	forbidden, err := query.Forbidden(ctx, s.tc, kmsg.ACLOperationWrite, unverified...)
	if err != nil {
		return err
	}
	lackingReplicas := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return found[name].FewestInSync == 0 })
	minInSync, err := s.readMinInSync(ctx, lackingReplicas)
	if err != nil {
		return err
	}
	for _, name := range names {
		delete(s.writable, name)
		switch t := found[name]; {
		case name == s.name:
			s.skipTopic(name, errOwnTopic)
		case slices.Contains(forbidden, name):
			s.skipTopic(name, transport.DeniedTopic(kerr.TopicAuthorizationFailed, kmsg.ACLOperationWrite, name))
		case t.Err != nil:
			s.tc.RefreshTopics(name) // with kgo.AllowAutoTopicCreation, this creates it
			s.skipTopic(name, t.Err)
		case t.HasOfflinePartition:
			s.skipTopic(name, kerr.LeaderNotAvailable)
		case t.FewestInSync < minInSync[name]:
			s.skipTopic(name, fmt.Errorf("min.insync.replicas is %d, and a partition has %d in sync: %w", minInSync[name], t.FewestInSync, kerr.NotEnoughReplicas))
		default:
			s.writable[name] = time.Now()
		}
	}
	return nil
}

// readMinInSync returns the min.insync.replicas of the topics. It omits those whose configs cannot be read. The relay
// writes to such a topic anyway, because otherwise each restart of a broker would stop it.
func (s *sendingWorker) readMinInSync(ctx context.Context, names []string) (map[string]int, error) {
	const key = "min.insync.replicas"
	byTopic := make(map[string]int)
	if len(names) == 0 {
		return byTopic, nil
	}
	res := s.tc.Lookup().Do(ctx, transport.Call{New: func() kmsg.Request {
		return request.DescribeConfigs(kmsg.ConfigResourceTypeTopic, names, key)
	}})
	if res.Err != nil {
		return nil, res.Err
	}
	for _, r := range res.Resp.(*kmsg.DescribeConfigsResponse).Resources {
		if err := kerr.ErrorForCode(r.ErrorCode); err != nil {
			s.log(s.warnings.Level(key+" "+r.ResourceName), "a topic lacks replicas; if it has too few, all topics will wait", "topic", r.ResourceName,
				"err", transport.DeniedTopic(err, kmsg.ACLOperationDescribeConfigs, r.ResourceName))
		}
		for _, c := range r.Configs {
			if n, err := strconv.Atoi(transport.Text(c.Value)); err == nil && c.Name == key {
				byTopic[r.ResourceName] = n
			}
		}
	}
	return byTopic, nil
}
