package group

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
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
	for rest := commit.Offsets; len(rest) > 0; {
		req, err := ms.nextRequest(rest)
		if err == nil {
			err = ms.send(ctx, session, req, rest[:req.count])
		}
		if err != nil {
			return err
		}
		rest = rest[req.count:]
	}
	return nil
}

// offsetsRequest is the content of one TxnOffsetCommit.
type offsetsRequest struct {
	offsets  map[string]map[int32]kgo.EpochOffset
	metadata map[coordinator.Partition]string // nil if no offset has any

	count           int // the number of offsets
	bytes           int // the estimated size of the batch that the coordinator will write
	longestMetadata int // the size of the longest metadata
}

// nextRequest takes as many of the offsets as the coordinator can write in one batch, and at least one.
func (ms *membership) nextRequest(offsets []scheduler.Offset) (offsetsRequest, error) {
	const recordOverhead = 64
	req := offsetsRequest{offsets: make(map[string]map[int32]kgo.EpochOffset)}
	ms.mu.Lock()
	defer ms.mu.Unlock()
	for _, o := range offsets {
		a := ms.owned.of(o.Partition)
		if a == nil {
			return req, errRevoked
		}
		topic := o.Partition.Topic
		text := a.metadataFor(o, ms.limits.metadataBytes)
		bytes := req.bytes + recordOverhead + len(ms.cfg.Group) + len(topic) + len(text)
		if req.count > 0 && bytes > ms.limits.requestBytes {
			break
		}
		req.count++
		req.bytes = bytes
		req.longestMetadata = max(req.longestMetadata, len(text))
		if req.offsets[topic] == nil {
			req.offsets[topic] = make(map[int32]kgo.EpochOffset)
		}
		req.offsets[topic][o.Partition.Index] = kgo.EpochOffset{Epoch: o.Position.LeaderEpoch, Offset: o.Position.Offset}
		if text == "" {
			continue
		}
		if req.metadata == nil {
			req.metadata = make(map[coordinator.Partition]string)
		}
		req.metadata[coordinator.Partition{Topic: topic, Index: o.Partition.Index}] = text
	}
	return req, nil
}

// send adds the offsets in req to the transaction, provided that the member still owns their partitions.
func (ms *membership) send(ctx context.Context, session *txnsession.Session, req offsetsRequest, offsets []scheduler.Offset) error {
	for {
		group := txnsession.GroupOf(ms.cl)
		g := generation{group.MemberID, group.Generation}
		topicIDs, err := ms.topicIDsIfOwned(g, offsets)
		if err != nil {
			return err
		}
		err = door.Of(session).SendOffsets(ctx, req.offsets, req.metadata, group.WithTopicIDs(topicIDs))
		if errors.Is(err, txnsession.ErrState) { // the output has failed, and the error code is not about the offsets
			return err
		}
		if member.IsAny(err, kerr.IllegalGeneration, kerr.StaleMemberEpoch) {
			hasNext := ms.awaitNextGeneration(ctx, g)
			if hasNext {
				continue // an abort would repeat the work, although the partitions may have stayed
			}
		}
		switch {
		case errors.Is(err, kerr.FencedInstanceID):
			// A static member that was expelled rejoins under a new member ID, and so fences its own late
			// request. If another process has the instance ID, the heartbeat's error ends Run.
			if _, lost := ms.topicIDsIfOwned(g, offsets); lost != nil {
				return lost
			}
		case errors.Is(err, kerr.UnknownMemberID):
			ms.noteExpulsion()
		case errors.Is(err, txnsession.ErrTopicRecreated):
			ms.abandon()
			return txnsession.ErrTopicRecreated // without the advice to do what the loop has just done
		case member.IsAny(err, kerr.UnknownTopicOrPartition, kerr.UnknownTopicID):
			// kgo keeps the partitions of a deleted topic, whose records would fail each transaction.
			ms.abandon()
		case errors.Is(err, kerr.OffsetMetadataTooLarge):
			return ms.lowerMetadataLimit(req.longestMetadata, err)
		case member.IsAny(err, kerr.InvalidCommitOffsetSize, kerr.UnknownServerError): // Kafka 4 has no better code
			ms.lowerRequestLimit(req.bytes)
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

// topicIDsIfOwned returns the IDs of the offsets' topics, or errRevoked if the offsets may not be committed under g.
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

// awaitNextGeneration waits up to generationDelay for kgo to have another generation than stale, and reports whether
// it has. It polls, because kgo announces neither a JoinGroup response nor a new epoch.
func (ms *membership) awaitNextGeneration(ctx context.Context, stale generation) bool {
	began := time.Now()
	for ms.generation() == stale {
		if time.Since(began) > generationDelay {
			return false
		}
		if !wait.Sleep(ctx, 5*time.Millisecond) {
			return false
		}
	}
	return true
}
