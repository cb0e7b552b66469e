package sharesource

import (
	"context"
	"math"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/kafka/request"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
)

// Group returns the name of the share group.
func (s *Source) Group() string { return s.group }

// Transport returns the implementation of the member's netclient.
func (s *Source) Transport() *transport.Client { return s.tc }

// Generation returns the member epoch.
func (s *Source) Generation() int32 { return s.consumer.GroupMetadata().MemberEpoch }

// backlogLookups is what Unfetched remembers between its calls.
type backlogLookups struct {
	sawPoll atomic.Bool // the member has polled since the last call of Unfetched

	startsAtEarliest bool      // the group's share.auto.offset.reset is earliest
	readAt           time.Time // when startsAtEarliest was read
}

// Unfetched returns the offsets in each assigned partition that the group has yet to finish.
//
// It returns nothing while the member keeps polling, since the member then gets the oldest available records
// itself. That spares a healthy member the query of the lag, for which the coordinator contacts every leader.
//
// Brokers store a partition's start offset late, so it may point to a record that was finished long ago.
// The backlog is therefore taken to be the last offsets, as many as the lag. The ends are read after the
// lag: records that arrive in between then make the span begin too late, and never at a finished record.
func (s *Source) Unfetched(ctx context.Context) (map[scheduler.PartitionID]member.Span, error) {
	spans := make(map[scheduler.PartitionID]member.Span)
	accepted, isPolling := door.Of(s.consumer).AcceptedBelow()
	hasPolled := s.lookups.sawPoll.Swap(false)
	if hasPolled || isPolling {
		return spans, nil
	}
	lags, err := s.lags(ctx)
	if err != nil || len(lags) == 0 {
		return spans, err
	}
	lagging := make(map[string][]int32)
	for id := range lags {
		lagging[id.Topic] = append(lagging[id.Topic], id.Index)
	}
	ends, err := request.ListOffsets(request.Latest, request.ReadUncommitted, request.Topics(lagging)...).RequestWith(ctx, s.tc.LookupClient())
	if err != nil {
		return nil, err
	}
	for _, t := range ends.Topics {
		for _, p := range t.Partitions {
			id := scheduler.PartitionID{Topic: t.Topic, Index: p.Partition}
			acceptedBelow := accepted[coordinator.Partition{Topic: t.Topic, Index: p.Partition}]
			hasRecords := p.ErrorCode == 0 && p.Offset > 0
			isPositionKnown := lags[id] != unknownLag || acceptedBelow > 0
			if hasRecords && (isPositionKnown || s.startsAtEarliest(ctx)) {
				spans[id] = member.Span{From: max(acceptedBelow, p.Offset-lags[id]), To: p.Offset}
			}
		}
	}
	return spans, nil
}

// startsAtEarliest reports whether the group's share.auto.offset.reset is earliest. It reads the setting at most once a
// minute, because the member may lack the ACL for that, and brokers log each denial.
func (s *Source) startsAtEarliest(ctx context.Context) bool {
	l := &s.lookups
	if time.Since(l.readAt) >= time.Minute {
		isEarliest := s.settings.OffsetReset(ctx) == groupconfig.Earliest
		if ctx.Err() == nil {
			l.startsAtEarliest = isEarliest
			l.readAt = time.Now()
		}
	}
	return l.startsAtEarliest
}

// unknownLag stands for the lag of a partition in which the group has never acknowledged a record.
const unknownLag = math.MaxInt64

// lags returns the lag of the assigned partitions that have any. Kafka 4.1 reports none.
func (s *Source) lags(ctx context.Context) (map[scheduler.PartitionID]int64, error) {
	res := s.tc.Lookup().Do(ctx, query.ShareGroupOffsetsCall(s.group))
	if res.Err != nil {
		return nil, res.Err
	}
	assigned := s.Health().Ends
	lags := make(map[scheduler.PartitionID]int64)
	for _, t := range res.Resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics {
		for _, p := range t.Partitions {
			id := scheduler.PartitionID{Topic: t.Topic, Index: p.Partition}
			_, isAssigned := assigned[id]
			switch {
			case !isAssigned || p.ErrorCode != 0:
			case p.StartOffset < 0:
				lags[id] = unknownLag
			case p.Lag > 0:
				lags[id] = p.Lag
			}
		}
	}
	return lags, nil
}

// Heads returns each partition's first record that is locked and not acknowledged, even if Poll has yet to
// return it. The records are empty, and only for AsRead.
func (s *Source) Heads() map[scheduler.PartitionID]scheduler.Head[*Record] {
	heads := make(map[scheduler.PartitionID]scheduler.Head[*Record])
	for p, r := range door.Of(s.consumer).Heads() {
		_, offset := door.Of(s.consumer).PlaceOf(r)
		heads[partitionID(p)] = scheduler.Head[*Record]{Record: r, Offset: offset}
	}
	return heads
}

func partitionID(p coordinator.Partition) scheduler.PartitionID {
	return scheduler.PartitionID{Topic: p.Topic, Index: p.Index}
}
