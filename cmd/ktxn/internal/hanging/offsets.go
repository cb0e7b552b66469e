package hanging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"
	"unicode/utf16"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/wait"
)

// A transaction that is open in __consumer_offsets blocks a topic's consumers too: they cannot fetch their
// offsets. The group coordinators tell which offsets are pending, and the log tells whose transaction that
// is. Each needs other ACLs, so a scan uses both.

const (
	offsetsTopic = "__consumer_offsets"
	// pendingPolls is how often an offset must be pending in a row before that alone is reported.
	pendingPolls = 30
)

var pendingInterval = wait.Steps(100 * time.Millisecond)

// addOffsets adds the partitions that store the offsets of the scope's group or, without one, of any group.
func (s *scan) addOffsets(ctx context.Context, read []Partition) ([]Partition, error) {
	if _, err := s.load(ctx, offsetsTopic); err != nil {
		return nil, err
	}
	parts := slices.Clone(read)
	for _, in := range s.partitionsOf(offsetsTopic) {
		if !slices.Contains(read, in) && (s.Group == "" || in == s.storeOf(s.Group)) {
			s.forOffsets[in] = true
			parts = append(parts, in)
		}
	}
	slices.SortFunc(parts, Partition.compare)
	return parts, nil
}

// storeOf returns the partition with a group's offsets. Kafka chooses it by Java's hash code of the name.
func (s *scan) storeOf(group string) Partition {
	var hash int32
	for _, unit := range utf16.Encode([]rune(group)) {
		hash = 31*hash + int32(unit)
	}
	partitions := int32(len(s.topics[offsetsTopic].leaders))
	if hash == math.MinInt32 || partitions == 0 {
		return Partition{offsetsTopic, 0}
	}
	return Partition{offsetsTopic, max(hash, -hash) % partitions}
}

// mayHoldScope reports whether a transaction of which only the partition is known can matter to the scope.
func (s *scan) mayHoldScope(in Partition) bool {
	if !s.forOffsets[in] {
		return true
	}
	for group, pending := range s.groups {
		if len(pending) > 0 && s.storeOf(group) == in {
			return true
		}
	}
	return false
}

// dropOtherGroups removes the transactions that hold only the offsets of groups outside the scope.
func (s *scan) dropOtherGroups() {
	s.Findings = slices.DeleteFunc(s.Findings, func(f *Finding) bool {
		if !s.forOffsets[f.Partition] {
			return false
		}
		for _, key := range f.keys {
			_, isGroupInScope := s.groups[key.Group]
			isTopicInScope := s.Group == "" && slices.Contains(s.Topics, key.Topic)
			if isGroupInScope || isTopicInScope {
				f.Group = key.Group
				return false
			}
		}
		return f.hasAllKeys || !s.mayHoldScope(f.Partition)
	})
}

// checkUnreadableOffsets relies on the group coordinators where the principal may not read
// __consumer_offsets, as few applications may.
func (s *scan) checkUnreadableOffsets(ctx context.Context) {
	if s.groups == nil {
		return
	}
	t := s.topics[offsetsTopic]
	cause := cmp.Or(t.err, errOmitted)
	denied := make(map[Partition]bool)
	for in := range s.forOffsets {
		if errors.Is(s.failed[in], errNeedsRead) {
			cause = kerr.TopicAuthorizationFailed
			denied[in] = true
			delete(s.failed, in)
		}
	}
	if s.Group == "" && errors.Is(cause, kerr.TopicAuthorizationFailed) {
		s.Examined.Except = append(s.Examined.Except, "the offsets of any groups that this principal may not describe")
	}
	suspects := maps.Clone(s.groups)
	maps.DeleteFunc(suspects, func(group string, _ []Partition) bool { return len(t.leaders) > 0 && !denied[s.storeOf(group)] })
	for _, group := range s.stayPending(ctx, suspects) {
		why := transport.DeniedTopic(cause, kmsg.ACLOperationRead, offsetsTopic)
		s.Gaps = append(s.Gaps, Gap{Topic: offsetsTopic, Reason: fmt.Sprintf("an open transaction holds offsets of group %q: %v", group, why)})
	}
}

// stayPending returns the groups with an offset that is pending at every poll. Those of a healthy group
// are pending for a moment during each commit.
func (s *scan) stayPending(ctx context.Context, groups pendingOffsets) []string {
	for poll := 1; ; poll++ {
		maps.DeleteFunc(groups, func(_ string, pending []Partition) bool { return len(pending) == 0 })
		if len(groups) == 0 || poll == pendingPolls {
			break
		}
		if !pendingInterval.Sleep(ctx, poll) {
			break
		}
		now, err := s.fetchPending(ctx, groups)
		if err != nil {
			break
		}
		groups = now
	}
	return slices.Sorted(maps.Keys(groups))
}
