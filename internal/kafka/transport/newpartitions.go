package transport

import "context"

// NewPartitionsHolder is a txnsession.Participant that can delay writes to partitions that
// are not yet in the transaction.
//
// This avoids a race with transaction version 2 (TV2): a Produce causes one broker to add
// its partition to the transaction while a TxnOffsetCommit causes another to add the
// group's offsets partition. The coordinator handles one addition at a time and rejects the
// other, which is retried only after a backoff.
type NewPartitionsHolder interface {
	// HoldNewPartitions blocks until no request with new partitions is in flight. Further
	// such requests are delayed until release is called or half a second has passed.
	HoldNewPartitions(ctx context.Context) (release func())
}
