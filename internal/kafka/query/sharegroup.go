package query

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// ShareGroupMembers returns the members of a share group.
func ShareGroupMembers(ctx context.Context, tc *transport.Client, group string) ([]kmsg.ShareGroupDescribeResponseGroupMember, error) {
	res := tc.Lookup().Do(ctx, ShareGroupMembersCall(group))
	if errors.Is(res.Err, kerr.TopicAuthorizationFailed) {
		res.Err = fmt.Errorf("missing DESCRIBE ACL on a topic that another member reads: %w", res.Err)
	}
	if res.Err != nil {
		return nil, fmt.Errorf("describing the members of group %q: %w", group, res.Err)
	}
	return res.Resp.(*kmsg.ShareGroupDescribeResponse).Groups[0].Members, nil
}

// ShareGroupOffsets returns a share group's offsets in the given partitions, or in all of its partitions if none is
// given. The result is empty if the group does not exist.
func ShareGroupOffsets(ctx context.Context, tc *transport.Client, group string, partitions map[string][]int32) ([]kmsg.DescribeShareGroupOffsetsResponseGroupTopic, error) {
	call := ShareGroupOffsetsCall(group)
	call.New = func() kmsg.Request { return request.DescribeSharePartitions(group, partitions) }
	res := tc.Lookup().Do(ctx, call)
	switch {
	case errors.Is(res.Err, kerr.GroupIDNotFound):
		return nil, nil
	case errors.Is(res.Err, kerr.GroupAuthorizationFailed):
		return nil, transport.DeniedGroup(res.Err, kmsg.ACLOperationRead, group)
	case res.Err != nil:
		return nil, fmt.Errorf("describing the offsets of share group %q: %w", group, res.Err)
	}
	return res.Resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics, nil
}

// ShareGroupHasProgress reports whether the brokers have stored a start offset for a share group. They do so with a
// partition's first acknowledgement, release or expired lock. A partition with an error may have one, and so counts.
func ShareGroupHasProgress(ctx context.Context, tc *transport.Client, group string) (bool, error) {
	topics, err := ShareGroupOffsets(ctx, tc, group, nil)
	for _, t := range topics {
		for _, p := range t.Partitions {
			if p.StartOffset >= 0 || p.ErrorCode != 0 {
				return true, nil
			}
		}
	}
	return false, err
}
