package loop

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/sync/errgroup"

	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/txnsession"
)

// This file is about the transaction that a killed member has left open. Until it is aborted, its
// records are not processed again, and readers of its output wait. Nothing here is needed for exactly
// once: if it fails, the transaction times out.

const (
	takeOverLimit = 8 * time.Second
	describeLimit = 3 * time.Second // of that
	fencesAtOnce  = 16
)

// takeOver aborts the open transactions of ids that are the member's from now on.
func (m *Member[R]) takeOver(ids []string) {
	if len(ids) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(m.Ctx, takeOverLimit)
	defer cancel()
	m.tookOver(m.fence(ctx, m.mayBeOpen(ctx, ids)))
}

func (m *Member[R]) tookOver(err error) {
	if err != nil && m.Ctx.Err() == nil {
		m.Worker.Failed(Failure{Op: "take over", Err: fmt.Errorf("a transaction of a member that has died may stay open until it times out: %w", err)})
	}
}

// mayBeOpen returns the ids but for those that are known to have no open transaction. That takes one
// request for each coordinator. Brokers before Kafka 3.0 cannot tell.
func (m *Member[R]) mayBeOpen(ctx context.Context, ids []string) []string {
	ctx, cancel := context.WithTimeout(ctx, describeLimit)
	defer cancel()
	req := kmsg.NewPtrDescribeTransactionsRequest()
	req.TransactionalIDs = ids
	ended := make(map[string]bool, len(ids))
	for _, shard := range m.Client.KgoClient().RequestSharded(ctx, req) {
		if resp, ok := shard.Resp.(*kmsg.DescribeTransactionsResponse); ok && resp != nil {
			for _, t := range resp.TransactionStates {
				ended[t.TransactionalID] = t.ErrorCode == kerr.TransactionalIDNotFound.Code || t.ErrorCode == 0 && t.State != "Ongoing"
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(ids), func(id string) bool { return ended[id] })
}

// fence initialises ids, which aborts their transactions. An owner that is only frozen cannot go on
// with them either.
func (m *Member[R]) fence(ctx context.Context, ids []string) error {
	var all errgroup.Group
	all.SetLimit(fencesAtOnce)
	for _, id := range ids {
		all.Go(func() error {
			s, err := txnsession.New(m.Client, id, txnsession.TransactionTimeout(time.Second)) // every broker allows that
			if err != nil {
				return err
			}
			defer s.Close(ctx)
			return s.Initialize(ctx)
		})
	}
	return all.Wait()
}

// MemberIDs returns transactional ids for a member of a share group, which owns no partition to name
// them after. They have its member id, by which WatchMembers sees whether their owner is gone.
func (s *Share) MemberIDs(prefix string) *IDs {
	return twoIDs(prefix + "/" + s.Consumer.GroupMetadata().MemberID)
}

const (
	watchEvery = 100 * time.Millisecond // looks at the member's epoch, without I/O
	sweepEvery = 10 * time.Second       // asks the brokers although the epoch is the same
)

// WatchMembers aborts the open transactions of those who are no longer in the group, as long as the
// member runs. When one leaves or is expelled, the others get a new epoch.
func (s *Share) WatchMembers(prefix string) {
	m := s.m
	s.background.Go(func() {
		var epoch int32
		var sweptAt time.Time
		for ; m.Ctx.Err() == nil; Pause(m.Ctx, watchEvery) {
			now := s.Consumer.GroupMetadata().MemberEpoch
			if now > 0 && (now != epoch || time.Since(sweptAt) > sweepEvery) {
				epoch, sweptAt = now, time.Now()
				m.tookOver(s.fenceFormerMembers(prefix + "/"))
			}
		}
	})
}

// fenceFormerMembers asks for the transactions first. The other way round, a member could join and
// begin one in between.
func (s *Share) fenceFormerMembers(prefix string) error {
	ctx, cancel := context.WithTimeout(s.m.Ctx, takeOverLimit)
	defer cancel()
	committer, err := txnsession.NewCommitter(s.m.Client)
	if err != nil {
		return err
	}
	open, err := committer.Leftovers(ctx, prefix)
	if err != nil || len(open) == 0 {
		return err
	}
	members, err := s.members(ctx)
	if err != nil {
		return err
	}
	var ids []string
	for _, t := range open {
		// With more slashes it is the id of another group, whose name begins like this one's.
		member, turn, _ := strings.Cut(strings.TrimPrefix(t.TransactionalID, prefix), "/")
		if (turn == "0" || turn == "1") && len(member) == len(s.Consumer.GroupMetadata().MemberID) && !members[member] {
			ids = append(ids, t.TransactionalID)
		}
	}
	return s.m.fence(ctx, ids)
}

// members returns the member ids of the group.
func (s *Share) members(ctx context.Context) (map[string]bool, error) {
	res := s.m.tc.Lookup().Do(ctx, transport.Call{
		Target: transport.GroupCoordinator(s.cfg.Group),
		New: func() kmsg.Request {
			req := kmsg.NewPtrShareGroupDescribeRequest()
			req.GroupIDs = []string{s.cfg.Group}
			return req
		},
		Code: func(r kmsg.Response) (int16, string) {
			for _, g := range r.(*kmsg.ShareGroupDescribeResponse).Groups {
				return g.ErrorCode, ""
			}
			return kerr.UnknownServerError.Code, ""
		},
	})
	if res.Err != nil {
		return nil, fmt.Errorf("asking for the members of group %q: %w", s.cfg.Group, res.Err)
	}
	members := make(map[string]bool)
	for _, member := range res.Resp.(*kmsg.ShareGroupDescribeResponse).Groups[0].Members {
		members[member.MemberID] = true
	}
	return members, nil
}
