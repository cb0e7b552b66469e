package publisher

import (
	"cmp"
	"context"
	"fmt"
	"math"

	"golang.org/x/sync/semaphore"
)

// buffer limits the records that the publisher has copied.
type buffer struct {
	records *space
	bytes   *space
}

// newBuffer returns an empty buffer. If maxBytes is 0, only the number of records is limited.
func newBuffer(maxRecords, maxBytes int64) *buffer {
	return &buffer{records: newSpace(maxRecords), bytes: newSpace(cmp.Or(maxBytes, math.MaxInt64))}
}

// take waits until there is space for a call's records, or ctx is done.
func (b *buffer) take(ctx context.Context, records int, bytes int64) error {
	if err := b.records.take(ctx, int64(records)); err != nil {
		return fmt.Errorf("waiting for buffer space (MaxBufferedRecords): %w", contextError(ctx))
	}
	if err := b.bytes.take(ctx, bytes); err != nil {
		b.records.free(int64(records))
		return fmt.Errorf("waiting for buffer space (MaxBufferedBytes): %w", contextError(ctx))
	}
	return nil
}

// free returns the space that take has taken.
func (b *buffer) free(records int, bytes int64) {
	b.bytes.free(bytes)
	b.records.free(int64(records))
}

// space is one of the buffer's limits. Calls get space in the order in which they wait for it.
//
// A large call, which needs more than half of the limit, counts as half. If it counted fully, small calls would time out
// behind it, and a call above the limit could never run. Large calls take turns, or two of them would fill the buffer.
type space struct {
	half      int64
	units     *semaphore.Weighted
	largeTurn *semaphore.Weighted
}

func newSpace(limit int64) *space {
	return &space{half: max(limit/2, 1), units: semaphore.NewWeighted(limit), largeTurn: semaphore.NewWeighted(1)}
}

func (s *space) take(ctx context.Context, size int64) error {
	isLarge := size > s.half
	if !isLarge {
		return s.units.Acquire(ctx, size)
	}
	if err := s.largeTurn.Acquire(ctx, 1); err != nil {
		return err
	}
	err := s.units.Acquire(ctx, s.half)
	if err != nil {
		s.largeTurn.Release(1)
	}
	return err
}

func (s *space) free(size int64) {
	s.units.Release(min(size, s.half))
	isLarge := size > s.half
	if isLarge {
		s.largeTurn.Release(1)
	}
}
