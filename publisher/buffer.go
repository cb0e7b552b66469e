package publisher

import (
	"cmp"
	"context"
	"fmt"
	"math"

	"golang.org/x/sync/semaphore"
)

// buffer limits the records that the publisher has copied. Calls get space in the order in which they wait for it.
// A call that exceeds a limit on its own takes all of the space, since it could otherwise never be published.
type buffer struct {
	maxRecords int64
	maxBytes   int64
	records    *semaphore.Weighted
	bytes      *semaphore.Weighted
}

// newBuffer returns an empty buffer. If maxBytes is 0, only the number of records is limited.
func newBuffer(maxRecords, maxBytes int64) *buffer {
	maxBytes = cmp.Or(maxBytes, math.MaxInt64)
	return &buffer{
		maxRecords: maxRecords,
		maxBytes:   maxBytes,
		records:    semaphore.NewWeighted(maxRecords),
		bytes:      semaphore.NewWeighted(maxBytes),
	}
}

// take waits until there is space for a call's records, or ctx is done.
func (b *buffer) take(ctx context.Context, records int, bytes int64) error {
	if err := b.records.Acquire(ctx, min(int64(records), b.maxRecords)); err != nil {
		return fmt.Errorf("waiting for buffer space (MaxBufferedRecords): %w", contextError(ctx))
	}
	if err := b.bytes.Acquire(ctx, min(bytes, b.maxBytes)); err != nil {
		b.free(records, 0)
		return fmt.Errorf("waiting for buffer space (MaxBufferedBytes): %w", contextError(ctx))
	}
	return nil
}

// free returns the space that take has taken.
func (b *buffer) free(records int, bytes int64) {
	b.bytes.Release(min(bytes, b.maxBytes))
	b.records.Release(min(int64(records), b.maxRecords))
}
