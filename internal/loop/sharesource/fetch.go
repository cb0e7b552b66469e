package sharesource

import (
	"cmp"
	"context"
	"math"
	"slices"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/coordinator"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
	"github.com/ktxn/ktxn/internal/share/locksize"
	"github.com/ktxn/ktxn/shareconsumer"
)

// fetch polls without locking more records than the scheduler allows.
func (s *Source) fetch(ctx context.Context, f scheduler.Fetch) (shareconsumer.Batch, error) {
	inside := door.Of(s.consumer)
	limitLocks := func(records int) { inside.LimitLocks(locksize.Limit{Records: records, Bytes: f.Bytes}) }
	if f.OneFirst {
		limitLocks(1)
	} else {
		limitLocks(f.Locks)
	}
	inside.SkipPartitions(partitionsOf(f.Skip))
	b, err := s.consumer.Poll(ctx, f.Records)
	add := func(more shareconsumer.Batch) {
		b.Records = append(b.Records, more.Records...)
		b.Errs = append(b.Errs, more.Errs...)
	}
	rest := f.Records - len(b.Records)
	wantsRest := f.OneFirst && len(b.Records) > 0 && rest > 0
	if wantsRest && !s.hasNearLimit(ctx, b.Records) && ctx.Err() == nil {
		limitLocks(rest)
		inside.FetchAvailable()
		add(inside.Collect(ctx, rest))
	}
	if s.hasNearLimit(ctx, b.Records) {
		// If one of them kills the process, another broker's record would lose a delivery in the buffer,
		// and again after each restart. The scheduler can only order the records that it has.
		limitLocks(1)
		add(inside.Collect(ctx, math.MaxInt))
	}
	return b, err
}

func partitionsOf(ids []scheduler.PartitionID) []coordinator.Partition {
	partitions := make([]coordinator.Partition, len(ids))
	for i, id := range ids {
		partitions[i] = coordinator.Partition{Topic: id.Topic, Index: id.Index}
	}
	return partitions
}

// hasNearLimit reports whether any of recs is in its last or next-to-last delivery.
//
// It reads the delivery limit at the first redelivery that it sees. If that waited until a last delivery
// ends in an outage, no broker would respond.
func (s *Source) hasNearLimit(ctx context.Context, recs []*Record) bool {
	if s.deliveryLimit.Load() == 0 {
		s.learnDeliveryLimit(context.WithoutCancel(ctx), recs)
	}
	return slices.ContainsFunc(recs, func(r *Record) bool { return s.deliveryOf(r) != scheduler.Early })
}

// deliveryOf returns how close a record is to the group's delivery limit.
func (s *Source) deliveryOf(r *Record) scheduler.Delivery {
	count := int64(r.DeliveryCount())
	limit := cmp.Or(s.deliveryLimit.Load(), groupconfig.DefaultDeliveryLimit)
	switch {
	case count <= 1 || count < limit-1:
		return scheduler.Early
	case count < limit:
		return scheduler.NextToLast
	}
	return scheduler.Last
}
