package sharesource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/replaytag"
	"github.com/ktxn/ktxn/internal/share/claimlog"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
)

// LockOf returns the state of a record's lock and, if it is held, for how much longer.
// The member forgets a record for which LockOf returns Returned.
func (s *Source) LockOf(r *Record) (scheduler.Lock, time.Duration) {
	left, isReturned := door.Of(s.consumer).CheckLock(r)
	switch {
	case isReturned:
		return scheduler.Returned, 0
	case left == 0:
		return scheduler.Expiring, 0
	}
	return scheduler.Held, left
}

// place identifies a record across its deliveries.
type place struct {
	partition claimlog.Partition
	offset    int64
}

var errDropped = errors.New("the share group dropped the record before any transaction committed it, at its delivery limit or by an offset reset")

// Release releases the records that the group or the finder will deliver again. It keeps and returns the others: those
// in their last delivery, and those that the group has dropped already.
func (s *Source) Release(ctx context.Context, recs []scheduler.Rejection[*Record]) (last []scheduler.Rejection[*Record]) {
	all := make([]*Record, len(recs))
	for i, r := range recs {
		all[i] = r.Record
	}
	s.learnDeliveryLimit(ctx, all)
	limit := cmp.Or(s.deliveryLimit.Load(), groupconfig.DefaultDeliveryLimit)
	recoversDropped := s.HasClaimLog() && s.cfg.DeadLetterTopic == ""
	var released []*Record
	isLast := make(map[place]bool) // if the limit is higher than assumed, recs may have two deliveries of a record
	for _, r := range recs {
		state, _ := s.LockOf(r.Record)
		if state == scheduler.Returned {
			continue
		}
		var at place
		at.partition, at.offset = door.Of(s.consumer).PlaceOf(r.Record)
		wasDropped := door.Of(s.consumer).WasDropped(r.Record)
		willBeRedelivered := int64(r.Record.DeliveryCount()) < limit && !wasDropped
		switch {
		case willBeRedelivered, recoversDropped, isLast[at]:
			released = append(released, r.Record)
		case wasDropped:
			isLast[at] = true
			r.Err = errDropped
			last = append(last, r)
		default:
			isLast[at] = true
			r.Err = fmt.Errorf("not taken in %d deliveries: %w", r.Record.DeliveryCount(), r.Err)
			last = append(last, r)
		}
	}
	s.Drop(ctx, released)
	return last
}

// ReleaseUnpolled carries out [scheduler.ReleaseUnpolled].
func (s *Source) ReleaseUnpolled() { door.Of(s.consumer).StandBy() }

// HasHelpers reports whether other members could run the records that this one releases.
func (s *Source) HasHelpers(ctx context.Context) bool { return door.Of(s.consumer).HasHelpers(ctx) }

// Finished returns those of recs that the claim log lists as done.
func (s *Source) Finished(ctx context.Context, recs []*Record) []*Record {
	return door.Of(s.consumer).Finished(ctx, recs)
}

// Drop releases those of recs that are still locked, whatever their delivery count, and waits for the results.
func (s *Source) Drop(ctx context.Context, recs []*Record) {
	s.consumer.MarkAcks(kgo.AckRelease, s.stillLocked(recs)...)
	_ = s.FlushAcks(ctx) // otherwise they are redelivered when their locks expire
}

// learnDeliveryLimit reads how often the group delivers a record, but only if one of recs was
// delivered before, since the limit is at least 2. If no broker responds, the last value stays.
func (s *Source) learnDeliveryLimit(ctx context.Context, recs []*Record) {
	if !slices.ContainsFunc(recs, func(r *Record) bool { return r.DeliveryCount() > 1 }) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	limit, responded := s.settings.DeliveryLimit(ctx)
	if responded {
		s.deliveryLimit.Store(limit)
		door.Of(s.consumer).KeepFrom(limit)
	}
}

const (
	windowSetting = "share.partition.max.record.locks"
	defaultWindow = 2000 // Kafka's default for windowSetting
	peekInterval  = 10 * time.Second
	peekTimeout   = 2 * time.Second
	peekRecords   = 500
)

// Peek finds a record for a probe when the group delivers none. A broker locks records within a window
// that begins at the oldest unfinished one. If one member has only a failing record and the others
// finish the rest of the window, no member gets a record to compare it with.
func (s *Source) Peek(ctx context.Context, behind *Record) (peeked scheduler.Peeked[*Record]) {
	if time.Since(s.peekedAt) < peekInterval {
		return peeked
	}
	s.peekedAt = time.Now()
	ctx, cancel := context.WithTimeout(ctx, peekTimeout)
	defer cancel()
	window, _ := s.settings.Int(ctx, windowSetting)
	at := behind.Offset + cmp.Or(window, defaultWindow)
	cl, err := kgo.NewClient(append(door.Of(s.cfg.Client).Settings(),
		kgo.WithContext(ctx), kgo.DisableClientMetrics(), kgo.DisableFetchSessions(), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{behind.Topic: {behind.Partition: kgo.NewOffset().At(at)}}), kgo.ConsumeResetOffset(kgo.NoResetOffset()),
	)...)
	if err != nil {
		return peeked
	}
	defer cl.Close()
	var recs []*kgo.Record
	for len(recs) == 0 {
		recs = cl.PollRecords(ctx, peekRecords).Records()
		if len(recs) == 0 || recs[0].Offset < at { // the partition ends within the window
			return peeked
		}
		recs = slices.DeleteFunc(recs, func(r *kgo.Record) bool { return replaytag.IsForOther(r, s.group) })
	}
	r := door.Of(s.consumer).ReadDirectly(recs[rand.IntN(len(recs))])
	return scheduler.Peeked[*Record]{Record: r, Offset: r.Offset}
}
