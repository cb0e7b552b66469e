package group

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
)

// takeOver aborts the open transactions of the given transactional IDs.
func (ms *membership) takeOver(ids []string) {
	find := func(ctx context.Context) ([]string, error) { return ms.mayBeOpen(ctx, ids), nil }
	report := func(f scheduler.Failure) {
		if errors.Is(f.Err, kerr.TransactionalIDAuthorizationFailed) { // the first commit would fail too
			f = *scheduler.Ending(f.Op, 0, sources.NameIDsACL(f.Err, ms.cfg.IDPrefix))
		}
		ms.report(f)
	}
	sources.TakeOver(ms.ctx, ms.cfg.Client, find, report)
}

// transactionalIDsOf returns a partition's transactional IDs. They are distinct because no topic name has a slash.
func (s *Source) transactionalIDsOf(topic string, index int32) *sources.IDs {
	return sources.TwoIDs(fmt.Sprintf("%s/%s/%d", s.cfg.IDPrefix, topic, index))
}

// mayBeOpen returns the transactional IDs that may have an open transaction, at the cost of one request for each
// coordinator. Brokers before Kafka 3.0 cannot tell, so all of their IDs are returned. The IDs that are known
// to have an open transaction come first, so that they do not queue behind those of an unreachable coordinator.
func (s *Source) mayBeOpen(ctx context.Context, ids []string) []string {
	ctx, cancel := context.WithTimeout(ctx, query.CheckTimeout)
	defer cancel()
	req := request.DescribeTransactions(ids...)
	hasNone := make(map[string]bool, len(ids))
	open := []string{}
	for _, shard := range s.cfg.Client.KgoClient().RequestSharded(ctx, req) {
		resp, ok := shard.Resp.(*kmsg.DescribeTransactionsResponse)
		if !ok || resp == nil {
			continue
		}
		for _, t := range resp.TransactionStates {
			isNotFound := t.ErrorCode == kerr.TransactionalIDNotFound.Code
			isDescribed := t.ErrorCode == 0
			isOngoing := coordinator.Description(t).IsOngoing()
			hasNone[t.TransactionalID] = isNotFound || isDescribed && !isOngoing
			if isDescribed && isOngoing {
				open = append(open, t.TransactionalID)
			}
		}
	}
	unknown := slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return hasNone[id] || slices.Contains(open, id) })
	return append(open, unknown...)
}
