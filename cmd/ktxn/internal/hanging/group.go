package hanging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/coordquery"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

const (
	defaultClaimLog = "ktxn-claims"
	// offsetsPerRequest limits the product of groups and partitions in an OffsetFetch.
	offsetsPerRequest = 20_000
)

// pendingOffsets holds, by group, the sorted partitions whose offsets an open transaction has sent.
type pendingOffsets map[string][]Partition

// groupTopics returns the topics that the group reads.
func (s *scan) groupTopics(ctx context.Context) ([]string, error) {
	bounded, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	adm := kadm.NewClient(s.cl)
	offsets, err := coordquery.Retry(bounded, func() (kadm.OffsetResponses, error) { return adm.FetchOffsets(bounded, s.Group) })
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
	return names, nil
}

// shareGroupTopics returns the topics in which the share group has offsets.
// It includes the default claim log, since members wait for open claims.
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

// findNamedGroup queries the scope's group. Coordinators respond for any name, so a group that
// reads no topic may be misspelled.
func (s *scan) findNamedGroup(ctx context.Context, parts []Partition, readsTopics bool) error {
	found, err := s.fetchPending(ctx, pendingOffsets{s.Group: parts})
	if err != nil {
		return fmt.Errorf("reading the offsets of group %q: %w", s.Group, err)
	}
	s.groups = pendingOffsets{s.Group: found[s.Group]}
	switch {
	case readsTopics || len(found) > 0:
	case len(s.Topics) == 0:
		s.Gaps = append(s.Gaps, Gap{Reason: fmt.Sprintf("the topics of group %q, which has no offsets or members; check its name, or name the topics", s.Group)})
	default:
		if listed, _ := s.listGroups(ctx); !slices.Contains(listed, s.Group) { // its own coordinator has just responded
			s.Gaps = append(s.Gaps, Gap{Reason: fmt.Sprintf("group %q, which does not exist; check its name", s.Group)})
			clear(s.groups)
		}
	}
	return nil
}

// findGroupsOf finds the groups that have committed or pending offsets for any of the partitions.
func (s *scan) findGroupsOf(ctx context.Context, parts []Partition) {
	s.groups = make(pendingOffsets)
	listed, failed := s.listGroups(ctx)
	for chunk := range slices.Chunk(listed, min(perRequest, 1+offsetsPerRequest/len(parts))) {
		asked := make(pendingOffsets)
		for _, group := range chunk {
			asked[group] = parts
		}
		found, err := s.fetchPending(ctx, asked)
		maps.Copy(s.groups, found)
		failed = cmp.Or(failed, err)
		if err != nil { // a frozen broker costs one timeout
			break
		}
	}
	if failed != nil {
		s.Gaps = append(s.Gaps, Gap{Reason: fmt.Sprintf("the offsets of some groups: %v", failed)})
	}
}

// listGroups returns the names of all groups. If a broker fails, it returns the other brokers' groups and the error.
func (c *Cluster) listGroups(ctx context.Context) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	listed, err := kadm.NewClient(c.cl).ListGroups(ctx)
	return listed.Groups(), err
}

// fetchPending returns which of the given partitions have pending offsets, by group.
// It omits the groups that have neither a committed nor a pending offset for their partitions, and those
// that the principal may not describe. It names the partitions, because a coordinator lists only committed offsets.
func (c *Cluster) fetchPending(ctx context.Context, asked pendingOffsets) (pendingOffsets, error) {
	groups := make(map[string][]request.Topic, len(asked))
	for group, parts := range asked {
		groups[group] = byTopic(parts)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	return coordquery.Retry(ctx, func() (pendingOffsets, error) {
		return readPending(c.cl.RequestSharded(ctx, request.StableOffsetFetchOfGroups(groups)), asked)
	})
}

func readPending(shards []kgo.ResponseShard, asked pendingOffsets) (found pendingOffsets, failed error) {
	fail := func(err error) {
		if !errors.Is(err, kerr.GroupAuthorizationFailed) && !errors.Is(err, kerr.GroupIDNotFound) {
			failed = cmp.Or(failed, err)
		}
	}
	found = make(pendingOffsets)
	for _, shard := range shards {
		if shard.Err != nil {
			fail(shard.Err)
			continue
		}
		for _, g := range shard.Resp.(*kmsg.OffsetFetchResponse).Groups {
			switch pending, hasOffsets := pendingOf(g); {
			case g.ErrorCode == kerr.UnstableOffsetCommit.Code:
				found[g.Group] = asked[g.Group]
			case g.ErrorCode != 0:
				fail(kerr.ErrorForCode(g.ErrorCode))
			case hasOffsets:
				found[g.Group] = pending
			}
		}
	}
	return found, failed
}

func pendingOf(g kmsg.OffsetFetchResponseGroup) (pending []Partition, hasOffsets bool) {
	for _, rt := range g.Topics {
		for _, rp := range rt.Partitions {
			if rp.ErrorCode == kerr.UnstableOffsetCommit.Code {
				pending = append(pending, Partition{rt.Topic, rp.Partition})
			}
			if rp.ErrorCode == 0 && rp.Offset >= 0 {
				hasOffsets = true
			}
		}
	}
	slices.SortFunc(pending, Partition.compare)
	return pending, hasOffsets || len(pending) > 0
}
