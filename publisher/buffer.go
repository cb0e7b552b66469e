package publisher

import (
	"cmp"
	"context"
	"fmt"
	"math"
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
	if isTaken := b.records.take(ctx, int64(records)); !isTaken {
		return fmt.Errorf("waiting for buffer space (MaxBufferedRecords): %w", contextError(ctx))
	}
	if isTaken := b.bytes.take(ctx, bytes); !isTaken {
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
