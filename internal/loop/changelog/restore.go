package changelog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"golang.org/x/sync/semaphore"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/loop/scheduler"
	"github.com/ktxn/ktxn/internal/loop/store"
)

// restore reads one partition of a changelog into a store, in as many attempts as that takes.
type restore struct {
	topics   Topics
	start    scheduler.Offset // the group's offset when the assignment began, with its checkpoint
	store    *store.Store
	reads    *semaphore.Weighted // limits how many of the member's restores fetch at the same time
	evidence evidence

	firstMismatchAt time.Time // when a check first failed; zero if none has

	mu       sync.Mutex // guards what follows, which Table.Status reads
	end      int64      // the changelog's high watermark at the last attempt
	progress Progress
}

func newRestore(topics Topics, start scheduler.Offset, s *store.Store, reads *semaphore.Weighted) *restore {
	return &restore{
		topics:   topics,
		start:    start,
		store:    s,
		reads:    reads,
		evidence: evidence{committed: parseCheckpoint(start.Checkpoint)},
		progress: Progress{advancedAt: time.Now()},
	}
}

// attempt reads the rest of the changelog, and compares the result with the expected checkpoint.
func (r *restore) attempt(ctx context.Context, l layout) error {
	if err := r.read(ctx, query.NewReader(r.topics.Client, r.topics.Changelog, l.changelogID)); err != nil {
		return err
	}
	r.evidence.found = checkpoint{l.input, placeOf(r.start), r.store.Contents().Summary}
	r.evidence.deletedBefore = 0
	return r.evidence.mismatch()
}

// staleWatermarkTime is how long a former leader may return an old high watermark.
const staleWatermarkTime = 4 * time.Second

// prepareRecheck reports whether another attempt may pass the check that has just failed: see the package's doc.
//
// After the first mismatch it empties the store, so that the next attempt reads everything again. After later ones it
// returns true for up to recheckFor, if the read may only lack the last commits.
func (r *restore) prepareRecheck(recheckFor time.Duration) bool {
	e := &r.evidence
	if r.firstMismatchAt.IsZero() {
		r.firstMismatchAt = time.Now()
		r.reset()
		return true
	}
	mayLackLastCommits := e.committed != nil && e.committed.input == e.found.input && !e.hasValuesOf(e.committed)
	return mayLackLastCommits && time.Since(r.firstMismatchAt) < recheckFor
}

// reset makes the next attempt read from the start.
func (r *restore) reset() {
	r.store.Reset()
	r.evidence.logged = nil
}

// refreshLeader waits for fresh metadata of the changelog, so that the next attempt does not query a former leader.
func (r *restore) refreshLeader(ctx context.Context) {
	select {
	case <-r.topics.Client.RefreshTopics(r.topics.Changelog):
	case <-ctx.Done():
	}
}

// read loads the changelog's records into the store. It returns nil once the store has everything up to the high
// watermark.
func (r *restore) read(ctx context.Context, log query.Reader) error {
	from, end, err := r.listBounds(ctx, log)
	if err != nil {
		return err
	}
	if err := r.awaitTurn(ctx, end); err != nil {
		return err
	}
	defer r.reads.Release(1)
	err = log.Read(ctx, r.start.Partition.Index, from, end, r.load)
	if errors.Is(err, kerr.OffsetOutOfRange) {
		r.reset()
	}
	if err != nil {
		return err
	}
	if next := r.store.Contents().Next; next < end {
		return r.openTransactionError(ctx, log, next)
	}
	return nil
}

// listBounds returns the offsets between which the next attempt reads. It empties a store that is ahead of the log.
func (r *restore) listBounds(ctx context.Context, log query.Reader) (from, end int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, StalledAfter)
	defer cancel()
	end, err = log.HighWatermark(ctx, r.start.Partition.Index)
	if err != nil {
		return 0, 0, err
	}
	if r.store.Contents().Next > end {
		r.reset()
	}
	r.followHorizon()
	contents := r.store.Contents()
	hasFailedCheck := !r.firstMismatchAt.IsZero()
	switch {
	case contents.Next >= 0:
		return contents.Next, end, nil
	case contents.Horizon == 0, hasFailedCheck:
		return query.LogStart, end, nil
	}
	from, err = r.skipExpired(ctx, log, contents.Horizon, end)
	return from, end, err
}

// skipExpired returns an offset before which all records are older than the horizon. That part of the log can be a
// hundred times as long as the rest. The lookup is only a hint: without a result, nothing is skipped.
func (r *restore) skipExpired(ctx context.Context, log query.Reader, horizon, end int64) (from int64, _ error) {
	from, err := log.FirstSince(ctx, r.start.Partition.Index, horizon)
	if err != nil || from < 0 {
		return query.LogStart, err
	}
	from = min(from, end)
	r.store.Load(nil, from)
	return from, nil
}

// awaitTurn publishes the high watermark for the status, and acquires r.reads. That wait does not count as a stall.
func (r *restore) awaitTurn(ctx context.Context, end int64) error {
	r.mu.Lock()
	r.end = end
	resume := r.progress.pause()
	r.mu.Unlock()

	err := r.reads.Acquire(ctx, 1)

	r.mu.Lock()
	resume()
	r.mu.Unlock()
	return err
}

// load applies fetched records, which end before the offset next, and remembers their last checkpoint.
func (r *restore) load(records []*kgo.Record, next int64) {
	r.store.Load(records, next)
	if c, writtenAt := lastCheckpoint(records); c != nil {
		r.evidence.logged = c
		r.evidence.loggedAt = writtenAt
		r.followHorizon()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.progress.Advance()
}

// lastCheckpoint returns the last checkpoint in some records, or nil, and the timestamp of its record.
func lastCheckpoint(records []*kgo.Record) (*checkpoint, time.Time) {
	for _, r := range slices.Backward(records) {
		for _, h := range r.Headers {
			if h.Key == Header {
				return parseCheckpoint(string(h.Value)), r.Timestamp
			}
		}
	}
	return nil, time.Time{}
}

// followHorizon gives the store the horizon of the expected checkpoint. That keeps expired values out of the memory, and
// out of the digest.
func (r *restore) followHorizon() {
	if want := r.evidence.expected(); want != nil && !isInFuture(want.Horizon) {
		r.store.SetHorizon(want.Horizon)
	}
}

// openTransactionError returns the error for a read that an open transaction has stopped at an offset. It looks up the
// transaction's producer only once the restore is stalled.
func (r *restore) openTransactionError(ctx context.Context, log query.Reader, offset int64) error {
	of := ""
	if r.stalledBy() != nil {
		if producerID, transactionalID, err := log.WriterAt(ctx, r.start.Partition.Index, offset); err == nil {
			of = OfProducer(transactionalID, producerID)
		}
	}
	return fmt.Errorf(`waiting for the open transaction%s at offset %d; if it does not end, run "ktxn hanging"`, of, offset)
}

// setObstacle records why the last attempt has failed.
func (r *restore) setObstacle(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.progress.SetObstacle(err)
}

// remainingFrom returns how many offsets lie between next and the last known high watermark. next is negative if
// nothing has been read.
func (r *restore) remainingFrom(next int64) int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return max(0, r.end-max(0, next))
}

// stalledBy returns why the restore has made no progress for [StalledAfter], or nil if it is not stalled.
func (r *restore) stalledBy() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.progress.StalledBy()
}

// wrap adds the partition and the changelog to an error.
func (r *restore) wrap(err error) error {
	return fmt.Errorf("restoring partition %d from changelog %q: %w", r.start.Partition.Index, r.topics.Changelog, err)
}
