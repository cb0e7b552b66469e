package main

import (
	"context"
	"errors"

	"github.com/ktxn/ktxn/cmd/ktxn/internal/dlq"
)

// This file decides which record a replay names in the header __ktxn.origin, when a record fails for the second time.
//
// A replay writes a copy of the record that failed. The copy's origin header has the position of that original, so
// that an inbox applies only one of the two. Suppose that the original is at offset 7:
//
//  1. Offset 7 fails, and becomes a dead letter. A replay writes its copy at offset 20, with the origin 7.
//  2. Offset 20 fails too. Its dead letter keeps the headers, so the next copy can have the origin 7 as well.
//  3. Or the application handles offset 20 by writing it to the topic again, with all of its headers, at offset 30.
//     That requeued record is new work, and no copy. If it fails, its dead letter also has the origin 7, but the next
//     copy must have the origin 30. Otherwise an inbox that has applied offset 20 would skip that copy.
//
// The dead letters of steps 2 and 3 look alike. Only the failed record tells them apart: a copy has a header with
// the producer ID that wrote it, and in a requeued record that header names another producer than the record's own.
//
// ktxn's loops and sinks compare the two IDs when they write a dead letter, and leave out an origin that does not
// apply. Kafka Connect, Spring Kafka and older releases of ktxn keep all headers, so for their dead letters the replay
// reads the failed record in the source topic.

// maxLookahead is how many dead letters share one pass over their source partitions. Each takes about 50 bytes,
// however large its record is.
const maxLookahead = 200_000

// verifyOrigin returns the dead letter as it is if its origin header applies, as in step 2 above. Otherwise it
// returns the letter without that header, so that the next copy names the failed record itself.
//
// It also removes the header if the failed record cannot be read. A wrong origin makes an inbox skip a record, while
// a missing origin causes a duplicate only if the group is rewound.
func (r *replay) verifyOrigin(ctx context.Context, letter dlq.Letter) (dlq.Letter, error) {
	if !letter.HasUnverifiedOrigin() {
		return letter, nil
	}
	if !r.sources.covers(letter) {
		if err := r.planSourceReads(ctx, letter); err != nil {
			return letter, err
		}
	}
	failedRecord, err := r.sources.find(ctx, r.c, letter)
	switch {
	case errors.Is(err, errSourceUnreadable):
		r.warnOnceOfUnreadableSource(letter)
		return letter.WithoutOrigin(), nil
	case err != nil:
		return letter, err
	case failedRecord.isCopy:
		return letter, nil
	default: // the application has requeued the record
		return letter.WithoutOrigin(), nil
	}
}

func (r *replay) warnOnceOfUnreadableSource(letter dlq.Letter) {
	if r.hasWarnedOfOrigins {
		return
	}
	r.hasWarnedOfOrigins = true
	r.notef("Warning: cannot read the records of some dead letters, such as %s, in their source topic. They were replayed before, so after a rewind an inbox may apply both the first original and the new copy.", letter.Place())
}

// planSourceReads scans the dead letters from first on, and collects the source offsets that verifyOrigin will need.
// It replaces r.sources with a reader for those offsets, which then makes one pass over each source partition.
// The scan ends after maxLookahead letters, or after as many as --limit.
func (r *replay) planSourceReads(ctx context.Context, first dlq.Letter) error {
	lettersLeft := uint64(maxLookahead)
	if r.opts.limit > 0 {
		lettersLeft = min(lettersLeft, r.opts.limit)
	}
	offsets := make(map[sourceID][]int64)
	addSourceOffset := func(letter dlq.Letter) {
		id := sourceIDOf(letter)
		offsets[id] = append(offsets[id], letter.SourceOffset)
	}
	addSourceOffset(first) // the scan misses this letter if compaction has just removed it
	err := r.state.scan(ctx, first.Place(), func(letter dlq.Letter) bool {
		if letter.HasUnverifiedOrigin() {
			addSourceOffset(letter)
		}
		lettersLeft--
		return lettersLeft > 0
	})
	if err != nil {
		return err
	}
	r.sources = newSourceRecords(offsets)
	return nil
}
