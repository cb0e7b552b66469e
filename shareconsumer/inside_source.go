package shareconsumer

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/share/claimlog"
	"github.com/ktxn/ktxn/internal/share/locksize"
	"github.com/ktxn/ktxn/txnsession"
)

// This file is the part of the door that internal/loop/sharesource uses, beside the public methods. A method that only
// forwards is explained at its target.

// Setting up. These methods must precede the first Poll.

// UseAsSource makes a new consumer the source of a loop or sink. It then renews its locks, and leaves the warnings about
// unfinished records to its owner. onNoRenewals, if set, is called instead of logging when locks are not being renewed.
func (pr *inside) UseAsSource(prefersStrict bool, onNoRenewals func(why error)) {
	pr.cfg.isSource = true
	pr.cfg.autoRenew = true
	pr.cfg.prefersStrict = prefersStrict
	pr.cfg.onNoRenewals = onNoRenewals
}

// UseClaimLog gives a claim log to a consumer that has none.
func (pr *inside) UseClaimLog(topic string) { pr.txns.useClaimLog(topic) }

// UseWithoutTransactions says that the consumer's claim log gets only notes, and so needs no transaction version 2.
func (pr *inside) UseWithoutTransactions() { pr.cfg.isAtLeastOnce = true }

// ConfigureFinder replaces the finder's report. With deadLetters, dropped records come from TakeDropped and not from Poll.
// It requires a claim log.
func (pr *inside) ConfigureFinder(report finderReport, deadLetters bool) {
	pr.txns.claims.finder.report = report
	pr.txns.claims.finder.deadLetters = deadLetters
}

// SetUpGroup replaces Kafka's risky defaults for the group, as the first Poll would.
func (pr *inside) SetUpGroup(ctx context.Context) error { return (*protocol)(pr).setUpGroup(ctx) }

// Fetching.

// KeepFrom sets the delivery count from which Poll returns a record even if its lock is lost.
func (pr *inside) KeepFrom(deliveryCount int64) { (*protocol)(pr).keepFrom(deliveryCount) }

// LimitLocks sets what the next fetches may lock.
func (pr *inside) LimitLocks(limit locksize.Limit) { (*protocol)(pr).limitLocks(limit) }

// Supply reports whether the next Poll would return records without a fetch, and whether the member has lately competed
// with others for a partition's window.
func (pr *inside) Supply() (hasBuffered, isCrowded bool) {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	return pr.buffer.len() > 0, (*protocol)(pr).isCrowded()
}

// SkipPartitions replaces the partitions that fetches leave out.
func (pr *inside) SkipPartitions(ps []topicPartition) { (*protocol)(pr).skipPartitions(ps) }

// FetchAvailable starts fetches that do not wait for new records.
func (pr *inside) FetchAvailable() { (*protocol)(pr).fetchAvailable() }

// Collect is a Poll that starts no fetch.
func (pr *inside) Collect(ctx context.Context, limit int) Batch {
	return (*protocol)(pr).collect(ctx, limit)
}

// StandBy releases the untouched records that no poll has returned, until the next poll.
func (pr *inside) StandBy() { (*protocol)(pr).standBy() }

// HasHelpers reports whether another member could take released records, and the delivery limit allows a release.
func (pr *inside) HasHelpers(ctx context.Context) bool { return (*protocol)(pr).hasHelpers(ctx) }

// Drain stops fetching for good, and returns the records that are fetched or on their way.
func (pr *inside) Drain(ctx context.Context) []*Record { return (*protocol)(pr).drain(ctx) }

// ReadDirectly wraps a record that was read outside the group, and notifies the hooks of it. It has no lock.
func (pr *inside) ReadDirectly(rec *kgo.Record) *Record {
	r := &Record{Record: rec}
	pr.hooks.readDirectly([]*Record{r})
	return r
}

// Records and their locks. The records must be this consumer's.

// PlaceOf returns where a record was fetched, whatever the application has done to it.
func (*inside) PlaceOf(r *Record) (_ claimlog.Partition, offset int64) {
	return r.lock.from.partition.logKey(), r.lock.offset
}

// IsHeld reports whether a record can still be acknowledged.
func (*inside) IsHeld(r *Record) bool { return r.held() }

// CheckLock returns how much longer a record's lock can be relied on, or that the caller must forget the record.
func (pr *inside) CheckLock(r *Record) (left time.Duration, isReturned bool) {
	return (*protocol)(pr).checkLock(r)
}

// EachUntouched calls fn with the index of each record that is in its first delivery, and that no transaction has
// returned. fn must not call the consumer.
func (pr *inside) EachUntouched(recs []*Record, fn func(i int)) {
	(*protocol)(pr).eachUntouched(recs, fn)
}

// Transactions.

// ClaimLog returns the topic of the claim log, or "" if there is none.
func (pr *inside) ClaimLog() string { return pr.cfg.claimLog }

// Stage is [Consumer.AcknowledgeTransactionally], after which CheckLock reports the records as returned.
func (pr *inside) Stage(ctx context.Context, s *txnsession.Session, acks []Ack) error {
	return pr.txns.acknowledgeForLoop(ctx, s, acks)
}

// Unlocked returns a record by which one claim or note finishes r without its lock. It requires a claim log.
func (pr *inside) Unlocked(r *Record) *Record {
	return pr.txns.unlocked(r.lock.from.partition, r.lock.offset)
}

// OrUnlocked returns a copy of recs in which each record that has lost its lock is replaced by the result of Unlocked.
func (pr *inside) OrUnlocked(recs []*Record) []*Record { return pr.txns.orUnlocked(recs) }

// Finished returns those of recs that the claim log lists as done.
func (pr *inside) Finished(ctx context.Context, recs []*Record) []*Record {
	return pr.txns.finished(ctx, recs)
}

// Dropped records.

// CheckAhead runs Poll's checks of the claim log for topics that the consumer is about to subscribe to.
func (pr *inside) CheckAhead(ctx context.Context, topics []string) error {
	return pr.txns.claims.checkAhead(ctx, topics)
}

// TakeDropped returns the dropped records that were found since the last call.
func (pr *inside) TakeDropped() []*Record { return pr.txns.takeLetters() }

// WasDropped reports whether a record came from TakeDropped.
func (*inside) WasDropped(r *Record) bool { return r.lock.from.wasDropped }

// Health and metrics.

// Subscription returns a copy of the subscribed topics.
func (pr *inside) Subscription() []string { return (*protocol)(pr).subscription() }

// Assignment returns the assigned partitions whose leader is known, and whether the member is in its group.
func (pr *inside) Assignment() (_ []topicPartition, isJoined bool) { return (*protocol)(pr).assigned() }

// CheckFetching returns why the consumer cannot fetch, or nil. It compares with its last call.
func (pr *inside) CheckFetching(hasPolled bool) error {
	return (*protocol)(pr).checkFetching(hasPolled)
}

// LockDuration returns the group's lock duration in the last fetch response, or 0 if it is unknown.
func (pr *inside) LockDuration() time.Duration {
	pr.mu.Lock()
	defer pr.mu.Unlock()
	return pr.lockDuration
}

// AcceptedBelow returns the offset after each partition's last record whose acceptance is yet to reach the broker,
// and whether a poll is waiting for records.
func (pr *inside) AcceptedBelow() (_ map[topicPartition]int64, isPolling bool) {
	return (*protocol)(pr).acceptedBelow()
}

// Heads returns each partition's first record that is locked and not acknowledged, for PlaceOf and AsRead only.
func (pr *inside) Heads() map[topicPartition]*Record { return (*protocol)(pr).heads() }
