package changelog

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/query"
	"github.com/ktxn/ktxn/internal/loop/store"
)

// This file decides whether retention explains why a restored table differs from its checkpoint. That happens after a
// long downtime, and when a table gets ExpireAfter, or a shorter one, after its topic was changed. All of these must hold:
//
//  1. The table has ExpireAfter. Otherwise nothing may delete its records.
//  2. The log's start has moved. A changelog that was recreated begins at offset 0.
//  3. Keys are missing. Retention deletes the oldest records, so it can neither add a key nor bring back an old value.
//  4. The checkpoint counts values that are old enough for retention. A checkpoint without a horizon counts values of
//     any age, so a table that has just got ExpireAfter meets this condition whenever its topic has a retention.
//
// For the fourth condition, two retention times count, and the shorter one decides:
//
//   - The topic's current one. If the user may not read it, the least that this member's table accepts stands in.
//   - The least that the table's last writer accepted, which is twice its lifetime. The setting may have been raised
//     after the records were deleted, as a longer ExpireAfter requires.
//
// The second is not derived from this member's lifetime. After a deploy that shortens it from 30 days to 7, the horizon
// is more than two lifetimes old, and any loss would be excused.

// allowForRetention repeats a check that has failed, now allowing for what retention can have deleted. It must come
// after all rechecks, because a read that has ended too early also lacks keys.
func (r *restore) allowForRetention(ctx context.Context, l layout) error {
	e := &r.evidence
	if r.topics.Lifetime == 0 {
		return e.mismatch()
	}
	ctx, cancel := context.WithTimeout(ctx, StalledAfter)
	defer cancel()
	log := query.NewReader(r.topics.Client, r.topics.Changelog, l.changelogID)
	logStart, err := log.FirstOffset(ctx, r.start.Partition.Index)
	if err != nil {
		return err
	}
	if logStart == 0 {
		return e.mismatch()
	}
	underWriter, err := r.deletedUnderWriter(ctx, l)
	if err != nil {
		return err
	}
	e.deletedBefore = max(r.topics.deletesBefore(l.configs), underWriter)
	if err := e.mismatch(); err != nil {
		return err
	}
	return r.checkWaitingInput(ctx, l)
}

// checkWaitingInput returns a mismatch if the next record of the input was written before all the values that retention
// may have deleted had expired. That record would not find a value that it needs.
func (r *restore) checkWaitingInput(ctx context.Context, l layout) error {
	input := query.NewReader(r.topics.Client, r.topics.Input, l.inputID)
	index := r.start.Partition.Index
	end, err := input.HighWatermark(ctx, index)
	if err != nil {
		return err
	}
	expiredAt := time.UnixMilli(r.evidence.deletedBefore).Add(r.topics.Lifetime)
	var next *kgo.Record
	for from := r.start.Position.Offset; from < end && next == nil; {
		chunkStart := from
		err := input.Read(ctx, index, from, from+1, func(records []*kgo.Record, after int64) {
			from = after
			if i := slices.IndexFunc(records, func(r *kgo.Record) bool { return !r.Attrs.IsControl() }); i >= 0 {
				next = records[i]
			}
		})
		isAtOpenTransaction := from == chunkStart
		if err != nil || isAtOpenTransaction {
			return ignoreDeletedInput(err)
		}
	}
	if next == nil || next.Timestamp.After(expiredAt) {
		return nil
	}
	return &mismatchError{
		fmt.Sprintf("retention has deleted %d values, and offset %d of the input may have been written before they expired", r.evidence.missingKeys(), next.Offset),
		remedyRebuild, -1,
	}
}

// ignoreDeletedInput drops the error for input that retention has deleted too. The member's first fetch reports that.
func ignoreDeletedInput(err error) error {
	if errors.Is(err, kerr.OffsetOutOfRange) {
		return nil
	}
	return err
}

// retentionExplains reports whether retention can have turned the values of a checkpoint into those that were found.
func (e *evidence) retentionExplains(c *checkpoint) bool {
	lacksKeys := e.found.Keys < c.Keys
	countsDeletedValues := c.Horizon < e.deletedBefore
	return lacksKeys && countsDeletedValues
}

// missingKeys returns how many more keys the checkpoint counts than were found.
func (e *evidence) missingKeys() uint64 { return e.expected().Keys - e.found.Keys }

// deletesBefore returns the time in Unix milliseconds before which the changelog's configs let retention delete records
// now, or 0 if they delete none. If the user may not read them, it assumes the least retention that the table needs.
func (s Spec) deletesBefore(configs map[string]string) int64 {
	retention := s.leastRetentionMillis()
	if configs != nil {
		retention = limitOf(configs, retentionMs)
	}
	if retention < 0 {
		return 0
	}
	return max(0, time.Now().UnixMilli()-retention)
}

// deletedUnderWriter is like [Spec.deletesBefore], for the least retention that the table's last writer accepted.
func (r *restore) deletedUnderWriter(ctx context.Context, l layout) (int64, error) {
	writerHadExpiry := r.evidence.found.Horizon != 0
	if !writerHadExpiry {
		return 0, nil
	}
	lifetime, err := r.lifetimeOfWriter(ctx, l)
	if err != nil {
		return 0, err
	}
	writer := Spec{Lifetime: max(time.Millisecond, lifetime)}
	return time.Now().UnixMilli() - writer.leastRetentionMillis(), nil
}

// lifetimeOfWriter estimates the lifetime with which the table was last written, since no checkpoint stores that. It
// returns this member's lifetime unless the evidence rules that out.
//
// The evidence is the age of a commit's horizon at the time of that commit. It exceeds the writer's lifetime by less
// than one step of the horizon, unless the loop was behind. Then the estimate is too long, and excuses less.
func (r *restore) lifetimeOfWriter(ctx context.Context, l layout) (time.Duration, error) {
	e := &r.evidence
	lifetime := r.topics.Lifetime
	if e.logged != nil && e.logged.Horizon != 0 {
		longest := e.loggedAt.Sub(time.UnixMilli(e.logged.Horizon))
		shortest := longest - store.HorizonStep(longest)
		return min(max(lifetime, shortest), longest), nil
	}
	horizon := time.UnixMilli(e.found.Horizon)
	if time.Since(horizon) >= lifetime {
		return lifetime, nil
	}
	// The lifetime was shorter, and no record is left to say when the loop last committed. That was after its last input
	// was written. If that record is gone too, the downtime was long.
	input := query.NewReader(r.topics.Client, r.topics.Input, l.inputID)
	lastInput, err := input.TimeBefore(ctx, r.start.Partition.Index, r.start.Position.Offset)
	return time.UnixMilli(lastInput).Sub(horizon), err
}
