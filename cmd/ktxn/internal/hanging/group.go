package hanging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"unicode/utf16"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/request"
	"github.com/ktxn/ktxn/internal/transport"
)

const (
	offsetsTopic    = "__consumer_offsets"
	defaultClaimLog = "ktxn-claims"
)

// groupOffsets is what a scan knows about the offsets of its group.
type groupOffsets struct {
	in      Partition // zero if it is not scanned for the group's sake
	pending bool      // the coordinator has offsets of an open transaction
}

// groupTopics returns the topics that the group reads.
func (s *scan) groupTopics(ctx context.Context) ([]string, error) {
	bounded, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	adm := kadm.NewClient(s.cl)
	offsets, err := adm.FetchOffsets(bounded, s.Group)
	if err != nil && !errors.Is(err, kerr.GroupIDNotFound) {
		return nil, fmt.Errorf("reading the offsets of group %q: %w", s.Group, transport.DeniedGroup(err, kmsg.ACLOperationDescribe, s.Group))
	}
	names := slices.Collect(maps.Keys(offsets))
	// A group is of one kind only, and older brokers lack some, so these errors are expected.
	if groups, err := adm.DescribeGroups(bounded, s.Group); err == nil {
		names = append(names, groups.AssignedPartitions().Topics()...)
	}
	if groups, err := adm.DescribeConsumerGroups(bounded, s.Group); err == nil {
		names = append(names, groups.AssignedPartitions().Topics()...)
	}
	if len(names) == 0 {
		names = s.shareGroupTopics(bounded)
	}
	if len(names) == 0 && len(s.Topics) == 0 {
		s.Gaps = append(s.Gaps, Gap{Reason: fmt.Sprintf("the topics of group %q, which has no offsets or members; check its name, or name the topics", s.Group)})
	}
	return names, nil
}

// shareGroupTopics includes the default claim log, since members wait for open claims.
func (s *scan) shareGroupTopics(ctx context.Context) (names []string) {
	resp, err := request.DescribeShareGroupOffsets(s.Group).RequestWith(ctx, s.cl)
	if err != nil {
		return nil
	}
	for _, g := range resp.Groups {
		for _, rt := range g.Topics {
			names = append(names, rt.Topic)
		}
	}
	if len(names) == 0 {
		return nil
	}
	if _, err := s.load(ctx, defaultClaimLog); err != nil || !errors.Is(s.topics[defaultClaimLog].err, kerr.UnknownTopicOrPartition) {
		names = append(names, defaultClaimLog)
	}
	return names
}

// addGroupOffsets adds the partition that stores the group's offsets to those that it reads.
func (s *scan) addGroupOffsets(ctx context.Context, read []Partition) ([]Partition, error) {
	var err error
	if s.group.pending, err = s.hasPendingOffsets(ctx, read); err != nil {
		return nil, fmt.Errorf("reading the offsets of group %q: %w", s.Group, err)
	}
	if _, err := s.load(ctx, offsetsTopic); err != nil {
		return nil, err
	}
	t := s.topics[offsetsTopic]
	if len(t.leaders) == 0 {
		if s.group.pending {
			cause := transport.DeniedTopic(cmp.Or(t.err, errOmitted), kmsg.ACLOperationRead, offsetsTopic)
			s.Gaps = append(s.Gaps, Gap{Topic: offsetsTopic, Reason: fmt.Sprintf("an open transaction holds offsets of group %q: %v", s.Group, cause)})
		}
		return read, nil
	}
	in := Partition{offsetsTopic, groupPartition(s.Group, len(t.leaders))}
	if slices.Contains(read, in) {
		return read, nil
	}
	s.group.in, read = in, append(read, in)
	slices.SortFunc(read, Partition.compare)
	return read, nil
}

// hasPendingOffsets names the partitions, because a coordinator lists only those with a committed offset.
func (s *scan) hasPendingOffsets(ctx context.Context, parts []Partition) (pending bool, _ error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	resp, err := request.StableOffsetFetch(s.Group, byTopic(parts)...).RequestWith(ctx, s.cl)
	if err != nil {
		return false, err
	}
	for _, rt := range resp.Topics {
		for _, rp := range rt.Partitions {
			pending = pending || rp.ErrorCode == kerr.UnstableOffsetCommit.Code
		}
	}
	switch resp.ErrorCode {
	case kerr.UnstableOffsetCommit.Code:
		return true, nil
	case kerr.GroupIDNotFound.Code:
		return false, nil
	}
	return pending, kerr.ErrorForCode(resp.ErrorCode)
}

// groupPartition is Kafka's choice, by Java's hash code of the name.
func groupPartition(group string, partitions int) int32 {
	var hash int32
	for _, unit := range utf16.Encode([]rune(group)) {
		hash = 31*hash + int32(unit)
	}
	if hash == math.MinInt32 {
		return 0
	}
	return max(hash, -hash) % int32(partitions)
}

// dropOtherGroups removes the transactions of groups that merely share the partition. A finding has the
// group of its first record only, so they all stay if nothing else explains pending offsets.
func (s *scan) dropOtherGroups() {
	if s.group.pending && !slices.ContainsFunc(s.Findings, func(f *Finding) bool { return f.Group == s.Group }) {
		return
	}
	s.Findings = slices.DeleteFunc(s.Findings, func(f *Finding) bool { return f.Partition == s.group.in && f.Group != "" && f.Group != s.Group })
}
