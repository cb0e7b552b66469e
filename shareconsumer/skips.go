package shareconsumer

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/share/claimlog"
	"github.com/ktxn/ktxn/netclient"
)

// MarkSkipped records in a [ClaimLog] that a share group's offsets were moved
// forward on purpose, in the given partitions of a topic or in all of them. No
// member then delivers a record below those start offsets, even one that Kafka
// has dropped. Call it after the reset and before starting the members. Unlike
// [BumpGeneration], it keeps all claims, and the dropped records of other
// partitions are still found. It may be repeated. "ktxn claims skip" calls it.
func MarkSkipped(ctx context.Context, nc *netclient.Client, claimTopic, group, topic string, partitions ...int32) error {
	return changeClaimLog("mark skipped", nc, group, func(tc *transport.Client) error {
		return claimlog.MarkSkipped(ctx, tc, claimTopic, group, topic, partitions)
	})
}

// MarkDropped is the opposite of [MarkSkipped]: it records that nobody has meant to skip
// the unfinished records below the group's start offsets, so the members deliver them. It
// is needed only after a first Poll has failed with an [ErrClaimLogConfig] that asks for
// it. It may be repeated. "ktxn claims recover" calls it.
func MarkDropped(ctx context.Context, nc *netclient.Client, claimTopic, group, topic string, partitions ...int32) error {
	return changeClaimLog("mark dropped", nc, group, func(tc *transport.Client) error {
		return claimlog.MarkDropped(ctx, tc, claimTopic, group, topic, partitions)
	})
}

// changeClaimLog checks the arguments of a call that changes a group's state in its claim log, and wraps its error.
func changeClaimLog(op string, nc *netclient.Client, group string, change func(*transport.Client) error) error {
	if door.Of(nc) == nil {
		return &Error{Op: op, Group: group, Err: errNoClient}
	}
	if group == "" {
		return &Error{Op: op, Err: errNoGroup}
	}
	if err := change(door.Of(nc)); err != nil {
		return &Error{Op: op, Group: group, Err: err}
	}
	return nil
}

// checkSkips fails if an operator may have skipped records. Delivering them could ship what was withheld on purpose.
// Passing them would lose the records that Kafka has dropped unseen, as in fetches that exceeded a quota.
//
// Kafka moves only the offsets of a group without members. The check therefore precedes the join, and passes if
// another member has joined: that one has made it.
func (pr *protocol) checkSkips(ctx context.Context, survey *claimlog.Survey) error {
	isKnownEmpty := false
	for p, at := range survey.Partitions {
		if len(at.Doubtful) == 0 {
			continue
		}
		if !isKnownEmpty {
			hasMembers, err := pr.hasMembers(ctx)
			if err != nil || hasMembers {
				return err
			}
			isKnownEmpty = true
		}
		records, err := pr.recordsIn(ctx, at.Topic, p, at.Doubtful, 1)
		if err != nil {
			return err
		}
		if len(records) > 0 {
			return fmt.Errorf(`%w: the share group has passed unfinished records between offsets %d and %d of partition %d of topic %q, which no member has received twice; `+
				`if its offsets were moved forward on purpose, run "ktxn claims skip" or call MarkSkipped for the partitions that were moved; to process the records, run "ktxn claims recover" or call MarkDropped`,
				ErrClaimLogConfig, records[0].First, at.Doubtful[len(at.Doubtful)-1].Last, p.Index, at.Topic)
		}
	}
	return nil
}

// hasMembers reports whether anyone is in the group.
func (pr *protocol) hasMembers(ctx context.Context) (bool, error) {
	members, err := query.ShareGroupMembers(ctx, pr.tc, pr.group)
	if errors.Is(err, kerr.TopicAuthorizationFailed) { // it is a topic of some member
		return true, nil
	}
	return len(members) > 0, err
}
