package sharesource

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/door"
	"github.com/ktxn/ktxn/internal/kafka/transport"
	"github.com/ktxn/ktxn/internal/loop/member"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/sources"
	"github.com/ktxn/ktxn/internal/recordsize"
	"github.com/ktxn/ktxn/internal/share/groupconfig"
	"github.com/ktxn/ktxn/shareconsumer"
	"github.com/ktxn/ktxn/txnsession"
)

// Record is the type of the records that a Source polls.
type Record = shareconsumer.Record

// Source is a share consumer as the source of a loop or sink. Records that wait for a retry stay locked,
// and the consumer renews their locks.
type Source struct {
	consumer *shareconsumer.Consumer
	tc       *transport.Client
	group    string
	settings groupconfig.Reader
	cfg      Config
	contexts *member.Contexts

	deliveryLimit atomic.Int64 // the group's delivery limit as last read; 0 if unknown
	peekedAt      time.Time    // when Peek last looked for a record
	hasPolled     atomic.Bool  // Poll was called other than to drain, so the member should be joining the group

	lookups backlogLookups
	polls   pollLog
	silence silence

	healthMu     sync.Mutex // guards what follows
	problem      error      // the last health check's error, if the check before it failed too
	unreachable  bool       // problem is that the cluster cannot be reached
	postponedErr error      // names a postponed record that blocks its partition, or is nil
}

var (
	_ member.Source[*Record]     = (*Source)(nil)
	_ member.LockSource[*Record] = (*Source)(nil)
)

// Run runs the source's background work until ctx is done, and then closes the consumer.
func (s *Source) Run(ctx context.Context, _ func(scheduler.Event)) {
	var background sync.WaitGroup
	running := s.contexts.Run
	if s.cfg.Pattern != nil {
		background.Go(func() { s.subscribeMatching(running) })
	}
	if s.cfg.AbortsLeftovers {
		background.Go(func() { s.watchMembers(running) })
	}
	if s.cfg.ForLoop {
		background.Go(func() { s.watchHealth(running) })
	}
	if s.cfg.Postponements != nil {
		background.Go(func() { s.watchPostponements(running) })
	}
	<-ctx.Done()
	background.Wait()
	s.Close()
}

// Close releases the records that are still locked, and leaves the group. It is needed only if Run is never called.
func (s *Source) Close() {
	ctx, cancel := s.contexts.Cleanup()
	defer cancel()
	if err := s.consumer.Close(ctx); err != nil { // the locks will expire
		s.tc.Logger().Log(kgo.LogLevelWarn, "unable to close the share consumer cleanly", "group", s.group, "err", err)
	}
}

// Poll returns fetched records and any dropped ones that were found. It reports partition errors
// instead of returning them.
func (s *Source) Poll(ctx context.Context, f scheduler.Fetch) (scheduler.Fetched[*Record], error) {
	if f.Drain {
		locked := door.Of(s.consumer).Drain(ctx)
		s.learnDeliveryLimit(ctx, locked)
		return scheduler.Fetched[*Record]{Batches: s.byDelivery(locked)}, nil
	}
	hadPolled := s.hasPolled.Swap(true)
	if !hadPolled {
		door.Of(s.consumer).KeepFrom(groupconfig.MinDeliveryLimit) // until the limit is known
	}
	s.lookups.sawPoll.Store(true)
	s.polls.begin()
	polled, err := s.fetch(ctx, f)
	for _, e := range polled.Errs {
		s.cfg.Report(scheduler.Failure{Op: "poll", Err: e})
	}
	if member.IsCanceled(ctx, err) {
		err = nil
	}
	batches := s.byDelivery(polled.Records)
	s.polls.end(batches)
	batches = append(batches, s.takeDropped()...)
	// A fetch that finds nothing delays the acknowledgements behind it, so only a full poll counts.
	isFull := len(polled.Records) >= f.Records
	hasLocked, isCrowded := door.Of(s.consumer).Supply()
	return scheduler.Fetched[*Record]{Batches: batches, More: isFull || hasLocked, HasLocked: hasLocked, IsCrowded: isCrowded}, err
}

// byDelivery splits polled records into batches, each of one partition and one [scheduler.Delivery].
func (s *Source) byDelivery(recs []*Record) (batches []scheduler.Batch[*Record]) {
	for len(recs) > 0 {
		delivery := s.deliveryOf(recs[0])
		n := 1
		for n < len(recs) && s.deliveryOf(recs[n]) == delivery {
			n++
		}
		all := recordsOf(recs[:n])
		door.Of(s.consumer).EachUntouched(recs[:n], func(i int) { all[i].Untouched = true })
		some := batchesOf(all)
		for i := range some {
			some[i].Delivery = delivery
		}
		batches = append(batches, some...)
		recs = recs[n:]
	}
	return batches
}

// takeDropped returns the dropped records that were found. Their batches are flagged as dropped, so the
// member dead-letters them without calling the application.
func (s *Source) takeDropped() []scheduler.Batch[*Record] {
	batches := batchesOf(recordsOf(door.Of(s.consumer).TakeDropped()))
	for i := range batches {
		batches[i].Dropped = true
	}
	return batches
}

// recordsOf returns recs as the scheduler takes them.
func recordsOf(recs []*Record) []scheduler.Record[*Record] {
	all := make([]scheduler.Record[*Record], len(recs))
	for i, r := range recs {
		all[i] = scheduler.Record[*Record]{Value: r, Offset: r.Offset, Size: recordsize.Of(r.Record)}
	}
	return all
}

// batchesOf returns a batch for each run of records from one partition. The batches are slices of all.
func batchesOf(all []scheduler.Record[*Record]) (batches []scheduler.Batch[*Record]) {
	start := 0
	for i := range all {
		r := all[i].Value
		endsBatch := i+1 == len(all) || all[i+1].Value.Partition != r.Partition || all[i+1].Value.Topic != r.Topic
		if endsBatch {
			batches = append(batches, scheduler.Batch[*Record]{Partition: scheduler.PartitionID{Topic: r.Topic, Index: r.Partition}, Records: all[start : i+1]})
			start = i + 1
		}
	}
	return batches
}

// AsRead returns the records as they were fetched, whatever the application has done to them.
func (s *Source) AsRead(recs []*Record) []*kgo.Record {
	read := make([]*kgo.Record, len(recs))
	for i, r := range door.Of(s.consumer).AsRead(recs) {
		read[i] = r.Record
	}
	return read
}

// IsPermanent reports whether err is specific to share groups, and no retry can succeed.
func (*Source) IsPermanent(err error) bool {
	return member.IsAny(err, shareconsumer.ErrTransactionalAcksUnsupported, shareconsumer.ErrClaimLogConfig, shareconsumer.ErrClaimLogLost,
		shareconsumer.ErrGroupNotSetUp, shareconsumer.ErrClosed, shareconsumer.ErrOtherCluster)
}

// HasClaimLog reports whether the consumer has a claim log.
func (s *Source) HasClaimLog() bool { return door.Of(s.consumer).ClaimLog() != "" }

// IDs returns the member's two transactional IDs. They contain its member ID, so that other members can
// tell when their owner has left the group.
func (s *Source) IDs() *sources.IDs {
	return sources.TwoIDs(s.cfg.IDPrefix + "/" + s.consumer.GroupMetadata().MemberID)
}

// Acknowledge adds the accepted and rejected records of a commit to the session's transaction.
func (s *Source) Acknowledge(ctx context.Context, session *txnsession.Session, commit scheduler.Commit[*Record]) error {
	size := 0
	for _, call := range commit.Calls {
		size += len(call.Accepted) + len(call.Rejected)
	}
	acks := make([]shareconsumer.Ack, 0, size)
	for _, call := range commit.Calls {
		for _, r := range call.Accepted {
			acks = append(acks, shareconsumer.Ack{Record: r, Status: kgo.AckAccept})
		}
		for _, r := range call.Rejected {
			// KIP-1289 cannot acknowledge a record without a lock, so its dead letter is committed alone.
			switch {
			case !call.LastDelivery || s.IsHeld(r.Record):
				acks = append(acks, shareconsumer.Ack{Record: r.Record, Status: s.AckOfRejected()})
			case s.HasClaimLog():
				acks = append(acks, shareconsumer.Ack{Record: door.Of(s.consumer).Unlocked(r.Record), Status: s.AckOfRejected()})
			}
		}
	}
	return door.Of(s.consumer).Stage(ctx, session, acks)
}

// AckOfRejected returns the status with which to acknowledge a record that the application has rejected.
// A record that gets a dead letter is accepted: from Kafka 4.4 on, a group can have a dead-letter topic of
// its own, to which the broker would write a rejected record too.
func (s *Source) AckOfRejected() kgo.AckStatus {
	if s.cfg.DeadLetterTopic != "" {
		return kgo.AckAccept
	}
	return kgo.AckReject
}

// IsHeld reports whether a record can still be acknowledged as it is.
func (s *Source) IsHeld(r *Record) bool { return door.Of(s.consumer).IsHeld(r) }

// stillLocked returns those of recs that are held.
func (s *Source) stillLocked(recs []*Record) []*Record {
	return slices.DeleteFunc(slices.Clone(recs), func(r *Record) bool { return !s.IsHeld(r) })
}

// Finishable returns those of recs that Finish can acknowledge.
func (s *Source) Finishable(recs []*Record) []*Record {
	if s.HasClaimLog() {
		return recs
	}
	return s.stillLocked(recs)
}

// Finish accepts or rejects records outside of a transaction. The next fetch or FlushAcks sends the acknowledgements.
//
// With a claim log, a record is finished even if its lock is lost. If that was its last delivery, it would otherwise be
// taken for a dropped one.
func (s *Source) Finish(status kgo.AckStatus, recs []*Record) {
	if s.HasClaimLog() {
		recs = door.Of(s.consumer).OrUnlocked(recs)
	}
	s.consumer.MarkAcks(status, recs...)
}

// FlushAcks sends the marked acknowledgements, and waits for their results.
func (s *Source) FlushAcks(ctx context.Context) error {
	_, err := s.consumer.FlushAcks(ctx)
	return err
}
