package group

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/member"
	"github.com/ktxn/ktxn/internal/scheduler"
	"github.com/ktxn/ktxn/internal/transport"
	"github.com/ktxn/ktxn/internal/wait"
	"github.com/ktxn/ktxn/txnsession"
)

// Acknowledge adds the offsets of a commit to the session's transaction.
func (s *Source) Acknowledge(ctx context.Context, session *txnsession.Session, commit scheduler.Commit[*kgo.Record]) error {
	s.mu.Lock()
	ms := s.active()
	s.mu.Unlock()
	if ms == nil {
		return errRevoked
	}
	s.reportInput(session, commit.Calls)
	offsets := make(map[string]map[int32]kgo.EpochOffset)
	for _, o := range commit.Offsets {
		if offsets[o.Partition.Topic] == nil {
			offsets[o.Partition.Topic] = make(map[int32]kgo.EpochOffset)
		}
		offsets[o.Partition.Topic][o.Partition.Index] = kgo.EpochOffset{Epoch: o.Position.LeaderEpoch, Offset: o.Position.Offset}
	}
	for {
		group := txnsession.GroupOf(ms.cl)
		g := generation{group.MemberID, group.Generation}
		topicIDs, err := ms.topicIDsIfOwned(g, commit.Offsets)
		if err != nil {
			return err
		}
		err = session.SendOffsets(ctx, offsets, group.WithTopicIDs(topicIDs))
		switch {
		case member.IsAny(err, kerr.IllegalGeneration, kerr.StaleMemberEpoch) && ms.awaitNextGeneration(ctx, g):
			continue // an abort would repeat the work, although the partitions may have stayed
		case errors.Is(err, txnsession.ErrTopicRecreated):
			ms.abandon()
			return txnsession.ErrTopicRecreated // without the advice to do what the loop has just done
		case member.IsAny(err, kerr.UnknownTopicOrPartition, kerr.UnknownTopicID):
			// kgo keeps the partitions of a deleted topic, whose records would fail each transaction.
			ms.abandon()
		}
		return err
	}
}

// reportInput tells the hooks which records a transaction consumes.
func (s *Source) reportInput(session *txnsession.Session, calls []*scheduler.Call[*kgo.Record]) {
	transport.CallHooks(s.tc, func(hook txnsession.HookTxnRecord) {
		for _, call := range calls {
			for _, r := range slices.Concat(call.Accepted, member.RecordsOf(call.Rejected)) {
				hook.OnTxnRecord(session, txnsession.TxnRecord{
					Group: s.cfg.Group, Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Context: cmp.Or(r.Context, context.Background()),
				})
			}
		}
	})
}

func (ms *membership) topicIDsIfOwned(g generation, offsets []scheduler.Offset) (map[string][16]byte, error) {
	ms.mu.Lock()
	defer ms.mu.Unlock()
	if ms.ctx.Err() != nil {
		return nil, errRevoked
	}
	if err := ms.owned.check(g, offsets); err != nil {
		return nil, err
	}
	ids := make(map[string][16]byte)
	for _, o := range offsets {
		ids[o.Partition.Topic] = ms.owned.of(o.Partition).topicID
	}
	return ids, nil
}

// generationDelay is how long the member may learn of a generation after the broker has begun it.
const generationDelay = 2 * time.Second

// awaitNextGeneration polls, because kgo announces neither a JoinGroup response nor a new epoch.
func (ms *membership) awaitNextGeneration(ctx context.Context, stale generation) bool {
	for began := time.Now(); ms.generation() == stale; {
		if time.Since(began) > generationDelay || !wait.Sleep(ctx, 5*time.Millisecond) {
			return false
		}
	}
	return true
}
