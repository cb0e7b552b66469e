package main

import (
	"context"
	"errors"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
)

// maxLookahead is how many dead letters share one pass over their source partitions. Each takes about 50 bytes,
// however large its record is.
const maxLookahead = 200_000

// verifyOrigin returns l without its origin, unless the record that has failed was a copy that a replay wrote.
//
// A loop of this release settles that when it writes the letter. Other writers keep the headers of a requeued
// record too, and only the producer ID in the source topic tells the two apart. If that record cannot be read,
// the origin is dropped: a wrong origin makes an inbox skip the record, and a missing one matters only in a rewind.
func (r *replay) verifyOrigin(ctx context.Context, l dlq.Letter) (dlq.Letter, error) {
	if !l.HasUnverifiedOrigin() {
		return l, nil
	}
	if !r.sources.covers(l) {
		if err := r.lookAhead(ctx, l); err != nil {
			return l, err
		}
	}
	failed, err := r.sources.find(ctx, r.c, l)
	isUnreadable := errors.Is(err, errSourceUnreadable)
	if err != nil && !isUnreadable {
		return l, err
	}
	if isUnreadable {
		if !r.hasWarnedOfOrigins {
			r.notef("Warning: cannot read the records of some dead letters, such as %s, in their source topic. They were replayed before, so after a rewind an inbox may apply both the first original and the new copy.", l.Place())
		}
		r.hasWarnedOfOrigins = true
		return l.WithoutOrigin(), nil
	}
	if !failed.isCopy {
		return l.WithoutOrigin(), nil
	}
	return l, nil
}

// lookAhead replaces r.sources with the source records of first and of the letters that follow it.
func (r *replay) lookAhead(ctx context.Context, first dlq.Letter) error {
	left := uint64(maxLookahead)
	if r.opts.limit > 0 {
		left = min(left, r.opts.limit)
	}
	offsets := make(map[sourceID][]int64)
	add := func(l dlq.Letter) {
		id := sourceIDOf(l)
		offsets[id] = append(offsets[id], l.SourceOffset)
	}
	add(first) // the scan misses it if compaction has just removed it
	err := r.state.scan(ctx, first.Place(), func(l dlq.Letter) bool {
		if l.HasUnverifiedOrigin() {
			add(l)
		}
		left--
		return left > 0
	})
	if err != nil {
		return err
	}
	r.sources = newSourceRecords(offsets)
	return nil
}
