package shareconsumer

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/ktxn/ktxn/internal/kafka/kgocompat"
	"github.com/ktxn/ktxn/internal/kafka/transport"
)

// A batch above the decompression limit is intact, and the limit is one member's choice. Rejecting the batch like a
// corrupt one would take its records from the whole group. Releasing it would use up its deliveries within a moment.
// So the consumer reports the batch, and leaves its offsets unacknowledged until their locks expire.

// limitedDecompressor returns the decompressor that kgo would use with the netclient's kgo.MaxDecompressBatchBytes.
// chosen is that of [WithDecompressor], or nil. The netclient's own decompressor would take memory from its
// kgo.WithPools, which a share consumer never gives back.
func limitedDecompressor(tc *transport.Client, chosen kgo.Decompressor) (kgo.Decompressor, error) {
	opts := []kgo.Opt{kgo.MaxDecompressBatchBytes(tc.Values().MaxDecompressBatchBytes), kgo.WithDecompressor(chosen)}
	return kgocompat.Peek[kgo.Decompressor](opts, kgo.WithDecompressor)
}

// isTooLarge reports whether err means that a batch exceeds the decompression limit. Unlike a corrupt batch, it can be
// read with a higher limit, so its records must stay unfinished.
func isTooLarge(err error) bool { return errors.Is(err, kgo.ErrMaxDecompress) }

// errTooLarge returns the error for the offsets of such a batch. kgo's own error advises SetOffsets, which a share
// group does not have.
func errTooLarge(first, last int64) error {
	return fmt.Errorf("offsets %d to %d cannot be read and stay unfinished; raise kgo.MaxDecompressBatchBytes on the netclient: %w", first, last, kgo.ErrMaxDecompress)
}
